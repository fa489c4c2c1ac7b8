"""Data of release 0.2 that format 2 would refuse, or that meet a changed application."""

import json
import re

import pytest

from harness.archives.folder import open_archive

pytestmark = pytest.mark.wide

GROWN = {
    "    additions: int\n": """    additions: int
    pinned: list[int]

    @command
    def pin(self, number: int) -> tuple[list[int], str, int]:
        self.pinned = [number]
        return self.pinned, self.notes[number].colour, self.receipts[number].discount
""",
    "    text: str\n    tags:": "    text: str\n    colour: str = 'yellow'\n    tags:",
    "    total: Decimal\n": "    total: Decimal\n    discount: int = 5\n",
}
"""A field, a command, and an attribute of a model and of a dataclass."""

PIN = """    async def pin(self):
        from contextlib import suppress
        from rafthttp import VersionError

        async def try_pin():
            with suppress(VersionError):
                return await self.node.call(Shop.pin, 0)

        return await eventually(try_pin, "the command is active")

"""

RENAMED = ("Shop", "Order", "Card", "Size", "Position", "Receipt")


def test_a_state_that_format_2_cannot_keep_is_served_and_snapshots_name_the_field(tmp_path):
    folder, expected = open_archive("0.2/odd", tmp_path)
    opened, additions, refusal = folder.run("read,add,try_snapshot")
    assert opened == expected["read"]
    assert "Unnamed" in opened["extra"]
    assert additions == 1
    assert "extra" in refusal

    *answers, corrected = folder.run("read,correct,try_snapshot", "add,read")
    assert answers == [expected["read"], None, None, 2]
    assert corrected == expected["read"] | {"extra": "{'value': 'plain'}"}


def test_an_entry_that_now_fails_validation_is_applied(tmp_path):
    folder, expected = open_archive("0.2/subclass", tmp_path)
    assert expected["read"]["reviews"] == [7]
    limit = {
        "stars: int": "stars: int = Field(le=5)",
        "import BaseModel": "import BaseModel, Field",
    }
    folder.edit("lenient", limit)
    assert folder.run("read,snapshot", "read") == [expected["read"], None, expected["read"]]


def test_the_application_gains_fields_and_a_command_in_the_same_upgrade(tmp_path):
    folder, expected = open_archive("0.2/three_members", tmp_path)
    folder.edit("shop_state", GROWN)
    folder.edit("shop", {"    async def add(self):": PIN + "    async def add(self):"})
    old_fields = "in vars(value).items() if field not in ('colour', 'discount')"
    folder.edit("common", {"in vars(value).items()": old_fields})

    pinned, _, restarted = folder.run("pin,snapshot", "read")

    assert pinned == [[0], "yellow", 5]
    assert restarted["state"].pop("pinned") == {"list": [0]}
    assert restarted == expected["read"]


def test_classes_are_renamed_in_the_same_upgrade(tmp_path):
    folder, expected = open_archive("0.2/three_members", tmp_path)
    folder.edit("shop_state", {name: f"New{name}" for name in RENAMED})
    folder.edit("shop", {"    Shop,\n": "    NewShop as Shop,\n"})

    opened, additions, _, restarted = folder.run("read,add,snapshot", "read")

    assert additions == 1
    for found in (opened, restarted):
        assert json.loads(json.dumps(found).replace('"New', '"')) == expected["read"]


def test_a_copy_that_has_drifted_is_reported_with_a_remedy(tmp_path):
    folder, expected = open_archive("0.2/drifted", tmp_path)
    assert expected["read"] == [3, 3, 10]

    opened, reported, _, repaired = folder.run("read,wait_for_report,repair,read")

    assert opened == expected["read"]
    assert reported == ["n3"]
    assert re.search(r" ERROR .* state of n3 differs .* `rafthttp repair ", folder.log)
    assert repaired == [3, 3, 3]
