"""A release's own example of a state machine on disk goes on with today's code, and goes back."""

import json

import pytest

from harness.releases.clusters import APPLICATIONS

pytestmark = pytest.mark.wide


def test_a_database_gets_each_command_once_from_both_versions(release, today, tmp_path):
    data_dir = tmp_path / "data"

    def book(library, *words):
        examples = release.source.parent / "examples"
        environment = library.environment(tmp_path, APPLICATIONS, examples)
        environment["RAFTHTTP_DATA_DIR"] = str(data_dir)
        return json.loads(library.run(environment, "bookkeeper", *words))

    book(release, "a", "snapshot", "b")
    assert book(today, "a", "c") == {"notes": list("abc"), "restored": False}  # "a" is a retry
    assert book(release, "d") == {"notes": list("abcd"), "restored": False}
