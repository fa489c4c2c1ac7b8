"""Local reads go on during an upgrade from the previous release, and none is stale."""

import sys
from dataclasses import replace

import pytest

from harness.hosts import Hosts, gunicorn
from harness.hosts.local_reads import WSGI, Watch, running
from harness.hosts.servers import TODAY
from harness.releases.clusters import DIFFERS
from harness.releases.library import PREVIOUS, build
from harness.waiting import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has local reads"),
]


def restart_upgraded(hosts, host):
    """The other hosts write and read while this one is down. Its scripts go on running."""
    host.send(host.server.stop_signal)
    wait_until(lambda: not (host.is_running or host.members()), "only the script is left")
    Watch(*hosts.others(host)).change()
    host.start(replace(host.server, library=TODAY))
    host.wait_ready()


def test_the_tables_answer_with_fresh_values_throughout_an_upgrade(tmp_path):
    release = build(PREVIOUS)
    server = replace(gunicorn(app=WSGI, workers=1), library=release)
    first, second, last = hosts = Hosts(tmp_path, server)
    old_script = running(first, "local_script.py", "django", PYTHONPATH=str(release.source))
    new_script = running(last, "local_script.py", "django", PYTHONPATH=str(TODAY.source))
    with hosts, old_script as get_as_old_client, new_script as get_as_new_client:
        scripts = [
            Watch(first, last, get=get_as_old_client),
            Watch(last, first, get=get_as_new_client),
        ]

        def check_hits_under(leader):
            hosts.lead(leader)
            Watch(second, first).check_hits()
            for script in scripts:
                script.check_hits()

        check_hits_under(first)
        restart_upgraded(hosts, first)  # it stops while the others hold its leases
        check_hits_under(last)  # an old leader of a new holder
        check_hits_under(first)  # a new leader of old holders
        restart_upgraded(hosts, second)
        restart_upgraded(hosts, last)
        check_hits_under(first)
        for host in hosts:
            assert DIFFERS not in host.output()
