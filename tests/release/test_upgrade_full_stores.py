"""Full stores keep the rules of 0.7 until the activation, which evicts and drops nothing."""

import json

import pytest

from harness.releases.clusters import APPLICATIONS
from harness.releases.library import FIRST_WITH_BEAT, build

pytestmark = [pytest.mark.slow, pytest.mark.process]


def test_full_stores_of_0_7_have_its_bytes_and_outlast_the_activation(today, tmp_path):
    def run(library, *action):
        environment = library.environment(tmp_path, APPLICATIONS)
        return json.loads(library.run(environment, "full_stores", tmp_path, *action))

    written = run(build(FIRST_WITH_BEAT), "write")
    assert run(today, "replay") == written

    upgraded = run(today, "upgrade", "log")
    assert upgraded["activated"] == written["contents"]
    assert set(upgraded["contents"]["messages"]) > set(written["contents"]["messages"])
    assert run(today, "upgrade", "snapshot") == upgraded
