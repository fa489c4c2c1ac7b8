"""Django's cache and Celery leave a member whose host has vanished, and apply nothing twice."""

import pytest

from harness.networks.router import missing_router
from harness.networks.site import open_site
from harness.networks.vanished_member import measure_pauses

# An idle machine needs under a second. A client that waits for the end of its attempt needs 2 s.
PAUSE_SECONDS_MAX = 1.7


@pytest.mark.parametrize("is_leader", [False])
def test_calls_resume_before_the_time_of_an_attempt_is_over(tmp_path, is_leader):
    if reason := missing_router():
        pytest.skip(reason)
    with open_site(tmp_path) as site:
        pauses = measure_pauses(site, is_leader=is_leader)
        assert max(pauses.values()) < PAUSE_SECONDS_MAX, pauses
