"""Leases begin once every member knows them, and the cache is read all the time."""

import sys
from dataclasses import replace

import pytest

from harness.hosts import Hosts, gunicorn
from harness.hosts.local_reads import WSGI, Watch, check_no_lease, figures, running
from harness.hosts.servers import TODAY
from harness.releases.clusters import DIFFERS
from harness.releases.library import (
    FIRST_WITH_QUEUES,
    LAST_WITH_FORMAT_2,
    LAST_WITHOUT_QUEUES,
    build,
    name_of,
    releases_since,
)
from harness.waiting import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.process,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has local reads"),
]


def restart_upgraded(hosts, host):
    """The other hosts write and read while this one is down. Its scripts go on running."""
    host.send(host.server.stop_signal)
    wait_until(lambda: not (host.is_running or host.members()), "only the script is left")
    Watch(*hosts.others(host)).change()
    host.start(replace(host.server, library=TODAY))
    host.wait_ready()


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
            restart_upgraded(hosts, host)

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


@pytest.mark.parametrize("commit", releases_since(FIRST_WITH_QUEUES), ids=name_of)
def test_the_tables_answer_with_fresh_values_throughout_an_upgrade(commit, tmp_path):
    release = build(commit)
    server = replace(gunicorn(app=WSGI, workers=1), library=release)
    first, second, last = hosts = Hosts(tmp_path, server)
    old_script = running(first, "local_script.py", "django", PYTHONPATH=str(release.source))
    new_script = running(last, "local_script.py", "django", PYTHONPATH=str(TODAY.source))
    with hosts, old_script as get_as_old_client, new_script as get_as_new_client:
        scripts = [
            (release, Watch(first, last, get=get_as_old_client)),
            (TODAY, Watch(last, first, get=get_as_new_client)),
        ]

        def check_hits_under(leader):
            hosts.lead(leader)
            Watch(second, first).check_hits()
            for library, script in scripts:
                if library == script.host.server.library or commit != FIRST_WITH_QUEUES:
                    script.check_hits()
                else:  # the table of 0.6 has another layout, so the script asks the member
                    Watch(script.host, script.writer).check_hits()
                    script.change()
                    script.change()

        check_hits_under(first)
        restart_upgraded(hosts, first)  # it stops while the others hold its leases
        check_hits_under(last)  # an old leader of a new holder
        check_hits_under(first)  # a new leader of old holders
        restart_upgraded(hosts, second)
        restart_upgraded(hosts, last)
        check_hits_under(first)
        for host in hosts:
            assert DIFFERS not in host.output()
