"""Three gunicorn hosts that serve `session_app`, with disks and default settings."""

from __future__ import annotations

import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from bench.peers.base import wait_until
from bench.peers.delay_relay import DelayRelay
from harness.hosts import Host, Hosts, gunicorn
from rafthttp import form_cluster


@contextmanager
def site(
    directory: Path | None,
    *,
    local_reads: bool,
    workers: int = 1,
    redis_port: int = 0,
    relay: DelayRelay | None = None,
) -> Generator[Hosts]:
    """Run the hosts, and store all sessions. The members reach each other through `relay`."""
    server = gunicorn(app="bench.peers.session_app:application", workers=workers)
    variables = {"LOCAL_READS": str(int(local_reads)), "REDIS_PORT": str(redis_port)}
    with tempfile.TemporaryDirectory(dir=directory, prefix="bench-") as scratch:
        hosts = Hosts(Path(scratch), server, variables=variables, is_formed=False)
        addresses = [
            f"127.0.0.1:{relay.port_to(host.port)}" if relay else host.address for host in hosts
        ]
        for host, address in zip(hosts, addresses, strict=True):
            host.address = address
            host.variables.update(RAFTHTTP_ADDRESS=address, RAFTHTTP_MEMBERS=",".join(addresses))
        form_cluster(hosts.directory, addresses)
        with hosts:
            for alias in ("members", "redis") if redis_port else ("members",):
                hosts[0].request("GET", f"/fill/{alias}").value()
            yield hosts


def mean_us(host: Host, kind: str, alias: str, seconds: float, pause: float = 0) -> float:
    """Let a worker repeat a call, and return its mean time without the pauses."""
    path = f"/mean/{kind}/{alias}?seconds={seconds}&pause={pause}"
    return host.request("GET", path).value() * 1e6


def write_ms(host: Host) -> float:
    """Let a worker write one session, and return the time of that call."""
    return host.request("GET", "/once/set").value() * 1e3


def have_leases(hosts: Hosts) -> bool:
    """Return whether every member holds a lease."""
    return all(host.request("GET", "/metrics").value().get("raft_cache_lease") for host in hosts)


def take_leases(hosts: Hosts) -> None:
    """Read on every host until all members hold leases. They keep them for some seconds."""

    def read_and_check() -> bool:
        for host in hosts:
            host.request("GET", "/once/get").value()
        return have_leases(hosts)

    wait_until(read_and_check, "a lease for every member")
