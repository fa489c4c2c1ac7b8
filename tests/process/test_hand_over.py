"""Leadership is transferred by command, and by a leader that stops.

A transfer has half a second. On a busy machine it may take longer and fail, which does no harm: the
command reports that, and the test gives the command again, as an operator would.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress

import httpx
import pytest

from harness.servers.processes import ServeCluster
from harness.waiting import PROMPT_SECONDS_MAX, wait_until

pytestmark = pytest.mark.process

TRIES = 5


def transferred(cluster: ServeCluster, *, named: bool) -> bool:
    """By a command at a follower; False: the old leader leads on, or another came meanwhile."""
    old = cluster.wait_until_whole()
    target, asked = (node for node in cluster.nodes if node is not old)
    done = cluster.administer("transfer", asked, *(("--to", target.id) if named else ()))
    new = cluster.wait_until_whole()
    leads = re.fullmatch(r"(n\d) leads\n", done.stdout)
    if done.returncode != 0 or leads is None:
        assert (done.returncode, done.stdout) == (1, ""), done
        return False
    assert not named or leads[1] == target.id
    return leads[1] == new.id and new is not old


def test_the_command_line_transfers_leadership(cluster: ServeCluster) -> None:
    """Any node may be asked; who cannot lead is refused, and the old leader leads on."""
    assert any(transferred(cluster, named=True) for _ in range(TRIES))
    assert any(transferred(cluster, named=False) for _ in range(TRIES))
    refused = cluster.administer("transfer", cluster.nodes[1], "--to", "n9")
    assert refused.returncode == 1
    assert "the next leader must be a voter of this cluster" in refused.stderr


@pytest.mark.parametrize("hand_over", [True, False])
def test_a_leader_stops_promptly(clusters: Callable[..., ServeCluster], hand_over: bool) -> None:
    cluster = clusters(options=() if hand_over else ("--hand-over", "0"))
    cluster.start_all()
    assert cluster.wait_until_whole().terminate() < PROMPT_SECONDS_MAX


@pytest.mark.parametrize("hand_over", [True, False])
def test_a_leader_transfers_leadership_before_it_stops(
    clusters: Callable[..., ServeCluster], hand_over: bool
) -> None:
    cluster = clusters(options=() if hand_over else ("--hand-over", "0"))
    cluster.start_all()

    def written() -> bool:
        with suppress(httpx.HTTPError):
            return cluster.http.put(f"{cluster.leader().url}/kv/a", content=b"1").status_code == 204
        return False

    for _ in range(TRIES):
        wait_until(written, "a write")
        leader = cluster.wait_until_whole()
        before = len(leader.output())
        leader.terminate()
        stepped_down = re.search(
            rf"{leader.id} stepped down in term \d+: leadership was transferred",
            leader.output()[before:],
        )
        wait_until(written, "the others go on")
        if stepped_down or not hand_over:
            break
        cluster.start(leader)
    assert (stepped_down is not None) == hand_over, cluster.logs()
