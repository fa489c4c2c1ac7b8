"""A real gevent worker goes on reading when its greenlets ask for more than its link carries."""

import pytest

from harness.networks import many_readers
from harness.networks.router import missing_router
from harness.networks.site import open_site

LINK_READS_A_SECOND = many_readers.BYTES_A_SECOND / many_readers.VALUE_BYTES


def test_400_greenlets_read_at_the_rate_of_their_link_and_keep_a_lock(tmp_path):
    if reason := missing_router():
        pytest.skip(reason)
    with open_site(tmp_path) as site:
        many_readers.start_worker(site)
        few = many_readers.read(site, greenlets=32, seconds=5)
        # The link needs 12.5 s for 400 reads. A call's timeout and a lock's ttl are both 10 s.
        many = many_readers.read(site, greenlets=400, seconds=12)
        print(few, many, sep="\n")

        # The link is the limit. Reads that began earlier may add to the count.
        assert 0.5 < few.reads_a_second / LINK_READS_A_SECOND < 1.25
        assert few.failures == {}
        assert few.has_kept_lock

        assert many.reads_a_second >= 0.7 * few.reads_a_second
        assert set(many.failures) <= {"OverloadedError", "TimedOutError"}, many.example_errors
        # Nearly all are refused early. A read that is sent in its last second may miss its timeout.
        timeouts = many.failures.get("TimedOutError", 0)
        assert timeouts <= 0.05 * sum(many.failures.values()), many.example_errors
        # A connection of its own for each greenlet would be enough.
        assert many.new_connections <= 400
        assert many.has_kept_lock
