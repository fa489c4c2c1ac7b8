"""Today's code has the checksums of the previous release, as long as that can be a member."""

import json
import random

import pytest

from harness.releases.clusters import APPLICATIONS, HAS_NEW_RULES, TOO_OLD

pytestmark = pytest.mark.wide


def test_the_release_replays_all_that_todays_code_writes_before_the_activation(
    release, today, tmp_path
):
    seeds = random.Random(0)

    def run(library, action):
        """Runs an action of `applications/checksums.py`, each time with another hash seed."""
        environment = library.environment(tmp_path, APPLICATIONS)
        environment["PYTHONHASHSEED"] = str(seeds.randrange(1000))
        return json.loads(library.run(environment, "checksums", action, tmp_path / "log"))

    run(release, "activate")
    old = run(release, "enqueue")
    mixed = run(today, "enqueue")
    assert len(mixed) > len(old)
    assert mixed[: len(old)] == old
    assert run(release, "replay") == mixed
    upgraded = run(today, "activate")
    if HAS_NEW_RULES:
        assert TOO_OLD in run(release, "replay")[-1]
    else:
        assert run(release, "replay") == upgraded
