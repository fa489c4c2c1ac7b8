"""Today's code has the checksums of each earlier release, as long as that can be a member."""

import json
import random

import pytest

from harness.releases.clusters import TOO_OLD
from harness.releases.library import (
    FIRST_WITH_BEAT,
    FIRST_WITH_QUEUES,
    LAST_WITH_FORMAT_1,
    LAST_WITH_FORMAT_2,
    LAST_WITH_LARGE_SAMPLES,
    ROOT,
    STATE_VERSIONS,
    build,
    name_of,
    releases_since,
)
from rafthttp.features.cluster_state import ClusterState

pytestmark = [pytest.mark.slow, pytest.mark.process]


@pytest.fixture
def run(tmp_path):
    """Runs an action of `applications/checksums.py`, each time with another hash seed."""
    seeds = random.Random(0)

    def run(library, action):
        environment = library.environment(tmp_path, ROOT / "tests/release/applications")
        environment["PYTHONHASHSEED"] = str(seeds.randrange(1000))
        return json.loads(library.run(environment, "checksums", action, tmp_path / "log"))

    return run


@pytest.mark.wide
@pytest.mark.parametrize(
    "commits",
    [
        (LAST_WITH_FORMAT_1,),
        (LAST_WITH_LARGE_SAMPLES,),
        (LAST_WITH_FORMAT_1, LAST_WITH_LARGE_SAMPLES),
        (LAST_WITH_FORMAT_2,),
        (LAST_WITH_FORMAT_1, LAST_WITH_FORMAT_2),
    ],
    ids=lambda commits: "-".join(map(name_of, commits)),
)
def test_a_rolling_upgrade_and_its_replay_find_no_difference(commits, today, run):
    for commit in commits:
        old = run(release := build(commit), "activate")
    mixed = run(today, "write")
    assert len(mixed) > len(old)
    assert mixed[: len(old)] == old
    upgraded = run(today, "activate")
    assert upgraded[: len(mixed)] == mixed
    *checksums, refusal = run(release, "replay")
    assert TOO_OLD in refusal
    assert len(checksums) == len(mixed) + 1  # it applies the activation, and stops behind it
    assert checksums[:-1] == mixed
    assert checksums[-1] != upgraded[len(mixed)]  # the new checksums begin with the activation


@pytest.mark.wide
def test_both_versions_have_the_same_checksums_in_format_3(today, run):
    release = build(FIRST_WITH_QUEUES)
    old = run(release, "activate")
    mixed = run(today, "write")
    assert len(mixed) > len(old)
    assert mixed[: len(old)] == old
    assert run(release, "replay") == mixed


@pytest.mark.wide
@pytest.mark.parametrize("commit", releases_since(FIRST_WITH_BEAT), ids=name_of)
def test_a_release_replays_all_that_todays_code_writes_before_the_activation(commit, today, run):
    release = build(commit)
    run(release, "activate")
    old = run(release, "enqueue")
    mixed = run(today, "enqueue")
    assert len(mixed) > len(old)
    assert mixed[: len(old)] == old
    assert run(release, "replay") == mixed
    upgraded = run(today, "activate")
    if STATE_VERSIONS[release.name] == ClusterState.version:
        assert run(release, "replay") == upgraded
    else:
        assert TOO_OLD in run(release, "replay")[-1]


@pytest.mark.wide
def test_tasks_keep_the_checksums_of_0_6_until_the_activation(today, run):
    release = build(FIRST_WITH_QUEUES)
    run(release, "activate")
    old = run(release, "enqueue")
    mixed = run(today, "enqueue")
    assert mixed[: len(old)] == old
    assert run(release, "replay") == mixed
    upgraded = run(today, "activate")
    *checksums, refusal = run(release, "replay")
    assert TOO_OLD in refusal
    assert checksums == upgraded[: len(mixed) + 1]


def test_equal_tasks_that_0_6_has_stored_with_other_bytes_agree_after_the_upgrade(today, tmp_path):
    def run_carts(library, action):
        environment = library.environment(tmp_path, ROOT / "tests/release/applications")
        return library.run(environment, "carts", action, tmp_path).strip()

    release = build(FIRST_WITH_QUEUES)
    run_carts(release, "store")
    assert run_carts(release, "compare") == "differ"
    assert run_carts(today, "compare") == "agree"
    with pytest.raises(AssertionError, match=TOO_OLD):
        run_carts(release, "compare")
