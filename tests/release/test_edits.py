"""Neither today's code nor the previous release takes an unchanged command for an edited one."""

import json

import pytest

from harness.releases.clusters import APPLICATIONS

pytestmark = pytest.mark.wide

TILLS = """
from rafthttp import StateMachine, command
{imports}

class Till(StateMachine):
    total: int = 0

    @command
    def sell(self, count: int) -> None:
        if count > 0:
            self.total += prices.fee(count)
"""


@pytest.fixture
def run(tmp_path):
    """Returns a function that runs an action of `applications/edits.py`."""
    (tmp_path / "prices.py").write_text("RATE = 3\ndef fee(count): return RATE * count")

    def run(library, action, imports="import prices"):
        (tmp_path / "tills.py").write_text(TILLS.format(imports=imports))
        environment = library.environment(tmp_path, APPLICATIONS, tmp_path)
        return json.loads(library.run(environment, "edits", action, tmp_path / "log"))

    return run


def test_the_releases_lead_in_turn_without_another_activation(release, today, run):
    source = run(release, "lead")["source"]
    for turn, library in enumerate([today, release, today], 2):
        assert run(library, "lead") == {"total": 30 * turn, "differs": False, "source": source}


def test_the_release_reads_what_todays_code_records(release, today, run):
    run(release, "lead")
    source = run(today, "record")["source"]
    assert run(release, "follow")["total"] == 60
    assert run(release, "lead")["source"] == source
    for library in (today, release):
        assert run(library, "follow") == {"total": 90, "differs": False, "source": source}


def test_an_import_may_become_lazy_in_the_upgrade(release, today, run):
    source = run(release, "lead")["source"]
    seen = run(today, "lead", "lazy import prices")
    assert seen == {"total": 60, "differs": False, "source": source}


@pytest.mark.parametrize(
    "imports",
    ["lazy import prices", "lazy import prices\n__import__('prices')"],
    ids=["not loaded", "loaded by other code"],
)
def test_a_lazy_import_that_the_release_has_recorded_is_no_edit(release, today, run, imports):
    run(release, "lead", imports)
    assert run(today, "follow", imports)["total"] == 30
