"""Django's cache and Celery leave a member whose host has vanished, and apply nothing twice."""

import pytest

from harness.networks.router import missing_router
from harness.networks.site import open_site
from harness.networks.vanished_member import measure_busy_follower, measure_pauses

# An idle machine needs under a second. A client that waits for the end of its attempt needs 2 s.
PAUSE_SECONDS_MAX = 1.7


@pytest.fixture(autouse=True)
def _needs_router():
    if reason := missing_router():
        pytest.skip(reason)


@pytest.mark.parametrize("round_trip_ms", [0, 100])
def test_a_client_waits_for_a_member_that_is_only_busy(tmp_path, round_trip_ms):
    with open_site(tmp_path) as site:
        # Knocks without an answer would end the pause after 0.8 s.
        assert measure_busy_follower(site, 1.5, round_trip_ms) > 1.3


@pytest.mark.parametrize("is_leader", [False, True])
def test_calls_resume_before_the_time_of_an_attempt_is_over(tmp_path, is_leader):
    with open_site(tmp_path) as site:
        pauses = measure_pauses(site, is_leader=is_leader)
        assert max(pauses.values()) < PAUSE_SECONDS_MAX, pauses
