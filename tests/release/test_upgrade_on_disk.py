"""A release's own example of a state machine on disk goes on with today's code, and goes back."""

import json

import pytest

from harness.releases.clusters import APPLICATIONS
from harness.releases.library import FIRST_WITH_REVOCATIONS, build, name_of, releases_since

pytestmark = [pytest.mark.wide, pytest.mark.process]


@pytest.mark.parametrize("commit", releases_since(FIRST_WITH_REVOCATIONS), ids=name_of)
def test_a_database_gets_each_command_once_and_a_snapshot_only_if_it_is_lost(
    commit, today, tmp_path
):
    release = build(commit)
    data_dir = tmp_path / "data"

    def book(library, *words):
        examples = release.source.parent / "examples"
        environment = library.environment(tmp_path, APPLICATIONS, examples)
        environment["RAFTHTTP_DATA_DIR"] = str(data_dir)
        return json.loads(library.run(environment, "bookkeeper", *words))

    book(release, "a", "snapshot", "b")
    assert book(today, "a", "c") == {"notes": list("abc"), "restored": False}  # "a" is a retry
    assert book(release, "d") == {"notes": list("abcd"), "restored": False}
    for file in data_dir.glob("ledger.sqlite*"):
        file.unlink()
    assert book(today, "e") == {"notes": list("abcde"), "restored": True}
