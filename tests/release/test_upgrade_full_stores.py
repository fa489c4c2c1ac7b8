"""Full stores keep the rules of a release until the activation, which evicts and drops nothing."""

import json

import pytest

from harness.releases.clusters import APPLICATIONS
from harness.releases.library import (
    FIRST_WITH_BEAT,
    build,
    name_of,
    releases_since,
)

pytestmark = [pytest.mark.wide, pytest.mark.process]


@pytest.mark.parametrize("commit", releases_since(FIRST_WITH_BEAT), ids=name_of)
def test_full_stores_of_a_release_have_its_bytes_and_outlast_the_activation(
    commit, today, tmp_path
):
    def run(library, *action):
        environment = library.environment(tmp_path, APPLICATIONS)
        return json.loads(library.run(environment, "full_stores", tmp_path, *action))

    written = run(build(commit), "write")
    assert run(today, "replay") == written

    upgraded = run(today, "upgrade", "log")
    assert upgraded["activated"] == written["contents"]
    if commit == FIRST_WITH_BEAT:  # delayed messages get room of their own
        assert set(upgraded["contents"]["messages"]) > set(written["contents"]["messages"])
    else:
        assert upgraded["contents"]["messages"] == written["contents"]["messages"]
    assert run(today, "upgrade", "snapshot") == upgraded
