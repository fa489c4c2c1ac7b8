"""A new or renamed attribute changes the commands that can fill it from their data."""

import importlib
import itertools
import sys

import pytest

from harness.state.typed_members import Members
from rafthttp import VersionError
from rafthttp.state.builtin.versions import CHECKED_FILLS_SINCE
from rafthttp.state.replica.refusals import EarlierCommandError

SOURCE = """
import dataclasses, json
from typing import Annotated, Any
import msgspec
from pydantic import BaseModel, Field, TypeAdapter
from rafthttp import Renamed, StateMachine, command

class Line(BaseModel, {config}):
    item: str = ""
    {added}

class Form(BaseModel):
    item: str = ""
    {form}

class Order(BaseModel):
    lines: list[Line]
    details: dict[str, Any] = {{}}

class Shop(StateMachine):
    {versions}
    lines: list[Line]
    orders: list[Order]
    drafts: list[dict[str, Any]]

    @command({options})
    def add(self, data: Any, form: Form | None = None) -> None:
        {statement}
"""
NOTE = 'note: str = ""'
BUILD = "self.lines.append(Line(**data))"
GUARDED = f"if self.entry.version < 2: data.pop('note', None)\n        {BUILD}"
FROM_FORM = "self.lines.append(Line(**form.model_dump()))"
CAKE = {"item": "cake", "note": "no nuts"}


@pytest.fixture
def release(tmp_path, monkeypatch):
    """Return a function that imports a release."""
    monkeypatch.syspath_prepend(tmp_path)
    names = (f"filling_shop{number}" for number in itertools.count())

    def load(statement, added="", **parts):
        name = next(names)
        parts = dict.fromkeys(("config", "form", "versions", "options"), "") | parts
        source = SOURCE.format(statement=statement, added=added, **parts)
        (tmp_path / f"{name}.py").write_text(source)
        importlib.invalidate_caches()
        return importlib.import_module(name).Shop

    yield load
    for name in [name for name in sys.modules if name.startswith("filling_shop")]:
        del sys.modules[name]


def find_refusal(old, new):
    return Members(old, new).members[1].fsm.why_edited


@pytest.mark.slow
@pytest.mark.parametrize(
    "statement",
    [
        BUILD,
        "self.lines.append(Line(**self.drafts[0]))",
        "values = {'item': 'tea'}; values.update(data); self.lines.append(Line(**values))",
        "self.lines.append(Line.model_validate_json(data))",
        "self.lines += TypeAdapter(list[Line]).validate_python(data)",
        "self.lines.append(msgspec.convert(data, Line))",
        "self.orders.append(Order(**data))",
        "self.orders.append(Order(lines=data))",
        "self.lines[0] = self.lines[0].model_copy(update=data)",
        "self.lines[0] = dataclasses.replace(self.lines[0], **{data: 'x'})",
        "for name, value in data.items(): setattr(self.orders[0].lines[0], name, value)",
        "vars(self.lines[0]).update(data)",
    ],
)
def test_a_command_that_takes_names_from_data_is_refused(release, statement):
    refusal = find_refusal(release(statement), release(statement, NOTE))
    assert refusal.startswith("the command Shop.add() can fill the new Line.note from its data")
    assert "`version = 2`" in refusal


@pytest.mark.slow
@pytest.mark.parametrize(
    "statement",
    [
        "self.drafts.append({**data}); self.lines.append(Line(item=data.decode()))",
        FROM_FORM,
        "values = dict(item=data); values['item'] += '!'; self.lines.append(Line(**values))",
        "self.lines[0] = self.lines[0].model_copy(update={'item': data})",
        "for name, value in form.model_dump().items(): setattr(self.lines[0], name, value)",
        "self.orders.append(Order(lines=[Line(item='tea')], details=data))",
        "self.lines.append(Line(item=Form(**data).item + Form.model_validate(data).item))",
        "self.lines.clear(); setattr(self, data, [])",
    ],
)
def test_a_command_whose_names_are_known_rolls(release, statement):
    assert find_refusal(release(statement), release(statement, NOTE)) is None


def test_a_dump_counts_only_if_calls_can_already_have_the_name(release):
    new = release(FROM_FORM, NOTE, form=NOTE)
    assert find_refusal(release(FROM_FORM), new) is None
    assert "Line.note" in find_refusal(release(FROM_FORM, form=NOTE), new)


def test_a_lowered_oldest_does_not_suffice_but_trust_does(release):
    old = release(BUILD)
    assert "Line.note" in find_refusal(old, release(BUILD, NOTE, versions="version, oldest = 2, 1"))
    assert find_refusal(old, release(BUILD, NOTE, options="trusted=True")) is None


def test_a_check_of_the_version_counts_only_in_a_release_that_raises_it(release):
    # Both have version 1, so the check cannot tell the entries of one from those of the other.
    assert "can fill the new Line.note" in find_refusal(release(GUARDED), release(GUARDED, NOTE))


def test_the_new_program_neither_writes_nor_applies_a_call_of_the_old_one(release):
    old, new = release(BUILD), release(BUILD, NOTE)
    members = Members(old)
    with pytest.raises(VersionError, match=r"Line\.note .* Nothing was done"):
        members.call_on(members.first.restarted(new), new.add, CAKE)
    members.call(old.add, CAKE)
    with pytest.raises(EarlierCommandError, match=r"Line\.note"):
        members.replayed(new)

    members.deploy(new)
    members.activate()
    members.call(new.add, CAKE)
    assert [line.note for line in members.first.restarted().state.lines] == ["", "no nuts"]


def test_a_command_that_follows_the_version_rolls_and_shows_no_value_that_is_erased(release):
    old, new = release(BUILD), release(GUARDED, NOTE, versions="version, oldest = 2, 1")
    members = Members(old, new)
    members.call(old.add, CAKE)
    members.members.pop(0)
    assert members.first.state.lines[0].note == ""
    members.activate()
    members.call(new.add, CAKE)
    assert [line.note for line in members.replayed().state.lines] == ["", "no nuts"]


def test_entries_of_the_earlier_version_replay_with_the_new_attribute(release):
    old, new = release(BUILD), release(BUILD, NOTE)
    members = Members(old, new, library_version=CHECKED_FILLS_SINCE - 1)
    members.call(old.add, CAKE)
    members.members.pop(0)
    members.activate()
    members.call(new.add, CAKE)
    assert [line.note for line in members.replayed().state.lines] == ["", "no nuts"]


def test_a_model_that_keeps_extra_fields_takes_the_value(release):
    old, new = (release(BUILD, added, config="extra='allow'") for added in ("", NOTE))
    members = Members(old)
    members.deploy(new)
    members.call(new.add, CAKE)
    members.activate()
    assert members.first.state.lines[0].note == "no nuts"


REMARK = 'remark: Annotated[str, Renamed("note")] = ""'


@pytest.mark.slow
def test_data_with_the_earlier_name_of_an_attribute_would_lose_their_value(release):
    refusal = find_refusal(release(BUILD, NOTE), release(BUILD, REMARK))
    assert "can get `note` in its data, which would no longer fill Line.remark" in refusal
    # The form still has the earlier name.
    old, new = release(FROM_FORM, NOTE, form=NOTE), release(FROM_FORM, REMARK, form=NOTE)
    assert "can get `note`" in find_refusal(old, new)


@pytest.mark.slow
def test_a_rename_rolls_if_the_data_still_fill_the_attribute(release):
    with_alias = 'remark: Annotated[str, Renamed("note"), Field(validation_alias="note")] = ""'
    assert find_refusal(release(BUILD, NOTE), release(BUILD, with_alias)) is None
    old, new = release(FROM_FORM, NOTE, form=NOTE), release(FROM_FORM, REMARK, form=REMARK)
    assert find_refusal(old, new) is None
