"""Three members work with each HTTP parser of uvicorn, and with one whose internals are unknown."""

import pytest
from uvicorn.config import HTTP_PROTOCOLS

from harness.hosts import Hosts, single, uvicorn
from harness.hosts.servers import TODAY
from harness.releases.library import PREVIOUS, build
from harness.servers.later_uvicorn import CAUSE

PARSERS = sorted(HTTP_PROTOCOLS.keys() - {"auto"})
UNKNOWN = "harness.servers.later_uvicorn:OtherParser"


def servers_with(*flags):
    """Return two servers with the member inside, and one that passes sockets to its member."""
    return [single(TODAY, *flags), single(TODAY, *flags), uvicorn(*flags, workers=1)]


def write_under_each_leader(hosts):
    expected = []
    for leader in hosts:
        hosts.lead(leader)
        for writer in hosts:
            expected.append(f"{leader} {writer}")
            writer.write(expected[-1])
    assert [host.read() for host in hosts] == [expected] * 3


@pytest.mark.parametrize("parser", PARSERS)
def test_members_need_no_websocket(tmp_path, parser):
    with Hosts(tmp_path, servers_with("--http", parser, "--ws", "none"), is_formed=False) as hosts:
        write_under_each_leader(hosts)
    for host in hosts:
        assert "Traceback" not in host.output()
        assert CAUSE not in host.output()


def test_members_use_websocket_with_unknown_internals_and_warn_once(tmp_path):
    with Hosts(tmp_path, servers_with("--http", UNKNOWN), is_formed=False) as hosts:
        write_under_each_leader(hosts)
    for host in hosts:
        assert "Traceback" not in host.output()
        assert host.output().count("cannot take over connections") == 1


def test_a_member_of_the_previous_release_falls_back_too(tmp_path):
    with Hosts(tmp_path, single(build(PREVIOUS), "--http", "h11")) as hosts:
        for host, server in zip(
            hosts.others(hosts[0]), servers_with("--http", UNKNOWN)[1:], strict=True
        ):
            host.stop()
            host.start(server)
            host.wait_ready()
        write_under_each_leader(hosts)
