"""An operator follows the guide to troubleshooting after members' logs were damaged."""

import json
import re
import shutil
from contextlib import closing

import pytest

from harness.servers.processes import run_cli
from harness.waiting import wait_until
from rafthttp.raft.storage.mark import MarkFile

ADVICE = 'follow "Most members are damaged" in the guide to troubleshooting'
EARLY = [f"early{number}" for number in range(3)]
LATE = [f"late{number}" for number in range(4)]


def value_of(key):
    return f"the value of {key}".encode()


def has_stored(node, index):
    with closing(MarkFile(node.data_dir)) as file:
        mark = file.read()
    return mark is not None and mark.last_index >= index


def write(cluster, keys):
    """Write keys, and wait until every running member has them, on its disk too."""
    for key in keys:
        answer = cluster.http.put(f"{cluster['n2'].url}/kv/{key}", content=value_of(key))
        assert answer.status_code == 204
    urls = [f"{node.url}/kv/{keys[-1]}?consistency=stale" for node in cluster.running]
    wait_until(lambda: all(cluster.http.get(url).is_success for url in urls), "all have the keys")
    # A member applies what the others have committed, also while its own disk lags.
    index = wait_until(lambda: cluster.status(cluster["n2"]))["last_index"]
    wait_until(lambda: all(has_stored(node, index) for node in cluster.running), "all have stored")


def flip_bit(node, key, file="raft.db"):
    path = node.data_dir / file
    value = value_of(key)
    data = path.read_bytes()
    assert value in data
    path.write_bytes(data.replace(value, bytes([value[0] ^ 1]) + value[1:]))


def inspect(node):
    """Return the term and number of the last entry, if the command prints them, and its error."""
    done = run_cli("inspect", str(node.data_dir))
    found = re.search(r"last entry (\d+), term (\d+)", done.stdout)
    return found and (int(found[2]), int(found[1])), done.stderr


def recover(node, peers):
    peers.write_text(json.dumps([{"id": node.id, "address": node.address}]))
    return run_cli("recover", "--data-dir", str(node.data_dir), "--servers", str(peers))


def start_with_n2_as_leader(clusters):
    cluster = clusters(3)
    cluster.is_patient = True
    cluster.start_all()
    cluster.lead(cluster["n2"])
    write(cluster, EARLY)
    return cluster


@pytest.mark.parametrize(
    ("is_n1_behind", "file"), [(False, "raft.db"), (True, "raft.db"), (True, "raft.db-wal")]
)
def test_the_advice_for_two_damaged_members_needs_no_quorum_and_names_any_loss(
    is_n1_behind, file, clusters, tmp_path
):
    cluster = start_with_n2_as_leader(clusters)
    n1, n2, n3 = cluster.nodes
    if is_n1_behind:
        n1.kill()
    write(cluster, LATE)
    for node in (n3, n2, n1):  # in this order, n3 gets no entry that a running n1 misses
        node.kill()
    for node, key in ((n2, LATE[0]), (n3, LATE[1])):
        if file == "raft.db":
            assert not inspect(node)[1], "closing moves the entries from the write-ahead log"
        flip_bit(node, key, file)
    if file == "raft.db-wal":
        for node in (n2, n3):
            cluster.start(node)
            assert node.process.wait(60) != 0
            assert ADVICE in node.output()

    # Steps 1 and 2
    for node in cluster.nodes:
        shutil.copytree(node.data_dir, tmp_path / f"copy of {node.id}")
    findings = {node.id: inspect(node) for node in cluster.nodes}
    last_entries = {name: last for name, (last, _) in findings.items() if last}
    assert [name for name, (_, error) in findings.items() if error] == ["n2", "n3"]

    # Step 3
    newest_first = sorted(last_entries, key=last_entries.get, reverse=True)
    recovered = next(
        name for name in newest_first if not recover(cluster[name], tmp_path / "peers").returncode
    )
    assert recovered == "n1"

    # Step 4
    is_complete = sum(last <= last_entries[recovered] for last in last_entries.values()) >= 2

    # Step 5
    for node in (n2, n3):
        node.data_dir.rename(tmp_path / f"damaged {node.id}")
    for node in cluster.nodes:
        cluster.start(node)
    leader = cluster.wait_until_whole()

    values = {key: cluster.http.get(f"{leader.url}/kv/{key}").content for key in EARLY + LATE}
    surviving = [key for key, value in values.items() if value == value_of(key)]
    assert surviving == (EARLY if is_n1_behind else EARLY + LATE)
    assert is_complete == (surviving == EARLY + LATE)


def test_status_names_the_damaged_leader_which_stays_ready_and_supplies_its_follower(clusters):
    cluster = start_with_n2_as_leader(clusters)
    n1, n2, n3 = cluster.nodes
    n3.kill()
    write(cluster, LATE)
    assert cluster.administer("snapshot", n2).returncode == 0
    n1.kill()
    n2.kill()
    assert not inspect(n2)[1]
    flip_bit(n2, LATE[1])
    cluster.start(n2)
    cluster.start(n3)
    url = f"{n3.url}/kv/{LATE[1]}"
    cluster.wait_until_whole()
    wait_until(lambda: cluster.http.get(url).content == value_of(LATE[1]), "n3 has the key")
    wait_until(lambda: cluster.http.get(f"{n2.url}/readyz").is_success, "n2 is ready")
    wait_until(
        lambda: re.search(r"n2.*cannot read entry", cluster.administer("status", n3).stdout),
        "status names n2",
    )
    assert "n2 cannot read entry" in n2.output()
    assert "does not accept log entries: the log row" not in n2.output()
