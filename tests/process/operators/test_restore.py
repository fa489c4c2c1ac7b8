"""Restore a cluster of processes: with a crash, beside old members, and with a gigabyte."""

import json
import os
import pty
import random
import re
import shutil
import time
from contextlib import suppress
from pathlib import Path

import pytest

from harness.processes.program import Program
from harness.servers.error_ids import details
from harness.servers.processes import ServeCluster, ServeProcess, command, run_cli
from harness.waiting import wait_until
from rafthttp import cli


def restore_arguments(cluster: ServeCluster, file: Path) -> list[str]:
    """Kill all members, move their data away, and put the one to restore first."""
    cluster.nodes.sort(key=lambda node: node.address)
    for node in cluster.nodes:
        node.kill()
        node.data_dir.rename(node.data_dir.with_suffix(".old"))
    first, members = cluster.nodes[0], ",".join(node.address for node in cluster.nodes)
    settings = ["--id", first.id, "--address", first.address, "--members", members]
    return ["restore", str(file), "--data-dir", str(first.data_dir), *settings]


def test_a_restore_survives_old_members_and_a_killed_leader(
    cluster: ServeCluster, tmp_path: Path
) -> None:
    def put(node: ServeProcess, value: bytes, key: str = "k") -> None:
        cluster.http.put(f"{node.url}/kv/{key}", content=value).raise_for_status()

    def get(node: ServeProcess) -> bytes:
        return cluster.http.get(f"{node.url}/kv/k").content

    leader = cluster.leader()
    for number in range(20):
        put(leader, bytes(1_000_000), f"large{number}")
    put(leader, b"saved")
    assert cluster.administer("backup", leader, str(tmp_path / "backup")).returncode == 0
    assert run_cli(*restore_arguments(cluster, tmp_path / "backup")).returncode == 0

    # The old members have a quorum, a higher term, the secret, and the new leader's address.
    first, *others = cluster.nodes
    cluster.start(first)
    for node in others:
        cluster.start(node, "--data-dir", str(node.data_dir.with_suffix(".old")))
    wait_until(lambda: all("has replaced this one" in node.output() for node in others))
    assert "restored from a backup" in cluster.http.get(f"{first.url}/servers").text
    unready = cluster.http.get(f"{first.url}/readyz").text
    wait_until(lambda: "restored from a backup" in details(unready, first.output()))
    status = cluster.status(first) or {}
    assert (status["leader"], len(status["servers"])) == (None, 1)

    for node in others:
        node.kill()
    for node in others:
        cluster.start(node)
    wait_until(lambda: any(any(node.data_dir.glob("snapshots/*")) for node in others), "it sends")
    assert get(first) == b"saved"
    put(first, b"of the new cluster")
    first.kill()
    cluster.start(first)
    cluster.wait_until_whole()
    first.kill()
    cluster.wait_until_whole()
    assert [get(node) for node in others] == 2 * [b"of the new cluster"]


def test_two_restored_servers_wait_until_one_is_emptied(
    cluster: ServeCluster, tmp_path: Path
) -> None:
    def readiness(node: ServeProcess) -> str:
        answer = cluster.http.get(f"{node.url}/readyz").text if cluster.status(node) else ""
        return details(answer, node.output())

    leader, file = cluster.leader(), tmp_path / "backup"
    cluster.http.put(f"{leader.url}/kv/k", content=b"saved").raise_for_status()
    assert cluster.administer("backup", leader, str(file)).returncode == 0
    restore_arguments(cluster, file)
    first, second, _ = cluster.nodes
    for node in (first, second):  # without address and members, the command can check nothing
        assert cli.run(["restore", str(file), f"--data-dir={node.data_dir}", "--id", node.id]) == 0
    for node in cluster.nodes:
        cluster.start(node, "--server-stabilization-time", "3600")
    wait_until(lambda: all("belongs to the cluster" in readiness(one) for one in (first, second)))
    assert not any((cluster.status(node) or {}).get("leader") for node in cluster.nodes)

    first.kill()
    shutil.rmtree(first.data_dir)
    cluster.start(first)
    wait_until(lambda: "the only copy" in readiness(second))
    second.kill()
    cluster.start(second)
    cluster.wait_until_whole()
    assert cluster.http.get(f"{first.url}/kv/k").content == b"saved"


def test_of_two_servers_that_were_each_recovered_alone_the_first_serves_on(
    cluster: ServeCluster, tmp_path: Path
) -> None:
    for node in cluster.nodes:
        node.kill()
    first, second, _ = cluster.nodes
    peers = tmp_path / "peers.json"
    for node in (first, second):
        peers.write_text(json.dumps([{"id": node.id, "address": node.address}]))
        assert cli.run(["recover", f"--data-dir={node.data_dir}", f"--servers={peers}"]) == 0
    cluster.start(first)
    wait_until(lambda: (cluster.status(first) or {}).get("leader"))
    cluster.start(second)
    wait_until(lambda: "has data, too. Only one may serve" in second.output())
    assert (cluster.status(first) or {})["state"] == "leader"


def peak_mb(pid: int) -> int:
    found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) * 1024 // 10**6 if found else 0


def run_on_terminal(*arguments: str) -> None:
    """Check that a command shows its progress, and needs little memory."""
    screen, terminal = pty.openpty()
    shown, peak, began = b"", 0, time.monotonic()
    with Program(command(*arguments), stderr=terminal) as process:
        os.close(terminal)
        with suppress(OSError):  # the process has closed its terminal
            while data := os.read(screen, 4096):
                shown, peak = shown + data, max(peak, peak_mb(process.pid))
        process.wait()
    os.close(screen)
    print(f"{arguments[0]}: {time.monotonic() - began:.0f} s, {peak} MB")
    assert process.returncode == 0, shown[-500:]
    assert len(set(re.findall(rb"\] +(\d+)% of 1.0 GB", shown))) > 3
    assert 0 < peak < 80


@pytest.mark.soak
@pytest.mark.timeout(1500)
@pytest.mark.usefixtures("real_starts")
def test_a_gigabyte_goes_through_in_bounded_memory(cluster: ServeCluster, tmp_path: Path) -> None:
    def value(number: int) -> bytes:
        return random.Random(number).randbytes(1_000_000)

    leader, file = cluster.leader(), tmp_path / "backup"
    assert leader.process is not None
    for number in range(1000):
        cluster.http.put(f"{leader.url}/kv/{number}", content=value(number)).raise_for_status()
    Path(f"/proc/{leader.process.pid}/clear_refs").write_text("5")  # resets the peak
    before = peak_mb(leader.process.pid)
    secret = ("--secret-file", str(cluster.secret_file))
    run_on_terminal("backup", str(file), "--url", leader.url, *secret)
    grown = peak_mb(leader.process.pid) - before
    print(f"the member had {before} MB, and needed {grown} MB more")
    assert grown < 100
    run_on_terminal("inspect", str(file))
    run_on_terminal(*restore_arguments(cluster, file))
    for node in cluster.nodes:
        cluster.start(node)
    cluster.wait_until_whole(600)
    print("restored members:", [peak_mb(one.process.pid) for one in cluster.nodes if one.process])
    for number in range(1000):
        url = cluster.nodes[number % 3].url
        assert cluster.http.get(f"{url}/kv/{number}").content == value(number)
