"""Leases begin once every member knows them, and the cache is read all the time."""

import sys
from dataclasses import replace

import pytest

from harness.hosts import Hosts, gunicorn
from harness.hosts.local_reads import WSGI, Watch, check_no_lease, figures, running
from harness.hosts.servers import TODAY
from harness.release_clusters import DIFFERS
from harness.releases import LAST_WITH_FORMAT_2, LAST_WITHOUT_QUEUES, build, name_of
from harness.waiting import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.process,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has local reads"),
]


@pytest.mark.parametrize(
    "commit",
    [LAST_WITHOUT_QUEUES, pytest.param(LAST_WITH_FORMAT_2, marks=pytest.mark.soak)],
    ids=name_of,
)
def test_no_host_has_a_lease_until_the_last_member_is_upgraded(commit, tmp_path):
    server = replace(gunicorn(app=WSGI, workers=1), library=build(commit))
    first, second, last = hosts = Hosts(tmp_path, server)
    script = running(last, "local_script.py", "django", PYTHONPATH=str(TODAY.source))
    with hosts, script as get_as_new_client:
        new = [Watch(first, last), Watch(second, last)]
        watches = [*new, Watch(last, first), Watch(last, first, get=get_as_new_client)]

        def read_everywhere():
            for watch in watches:
                watch.change()

        def upgrade(host):
            read_everywhere()
            host.send(server.stop_signal)
            wait_until(lambda: not (host.is_running or host.members()), "only the script is left")
            Watch(*hosts.others(host)).change()
            host.start(replace(server, library=TODAY))
            host.wait_ready()

        upgrade(first)
        upgrade(second)
        hosts.lead(last)
        read_everywhere()
        hosts.lead(first)
        check_no_lease(*new)
        assert [figures(host).hits for host in (first, second)] == [0, 0]
        assert "Traceback" not in last.output()

        upgrade(last)
        for watch in (*new, watches[-1]):
            watch.check_hits()
        for host in hosts:
            assert DIFFERS not in host.output()
