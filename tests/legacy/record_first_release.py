"""Record the archives of release 0.1: `python -m tests.legacy.record_first_release`.

The service and the programs run with that release's own code, and end by SIGKILL.
"""

import asyncio
import json
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import quote

import httpx

COMMITS = {"0.1": "ac141fb5bfa60288d9fa677c1cc8221be15ceb4f", "0.12": "34c1705d"}
KEYS = ["a", "dir/b", "é ü", "line\nfeed", "100%", "k" * 4096, *map(str, range(20))]
SNAPSHOTS = ("--snapshot-threshold", "40", "--snapshot-interval", "0.05", "--trailing-logs", "0")
NAMES = ("n1", "n2", "n3")
SESSION = b"k" * 16


def wait_until(condition):
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except httpx.TransportError:
            pass
        time.sleep(0.05)
    raise TimeoutError


def environment(scratch, release):
    source = scratch / release
    if not source.exists():
        source.mkdir()
        files = subprocess.check_output(["git", "archive", COMMITS[release], "src"])
        subprocess.run(["tar", "-x"], cwd=source, input=files, check=True)
    variables = os.environ | {"PYTHONPATH": str(source / "src")}
    check = [sys.executable, "-P", "-c", "import rafthttp; print(rafthttp.__file__)"]
    assert subprocess.check_output(check, env=variables, text=True).startswith(str(source))
    return variables


# The key-value service


@contextmanager
def service(directory, variables, *options, size=1):
    members = []
    with ExitStack() as stack:
        for name in NAMES[:size]:
            with socket.create_server(("127.0.0.1", 0)) as free:
                address = f"127.0.0.1:{free.getsockname()[1]}"
            entry = ["--join", members[0][2]] if members else ["--bootstrap"]
            command = [sys.executable, "-P", "-m", "rafthttp", "serve", "--id", name]
            command += ["--listen", address, "--data-dir", directory / name]
            command += ["--server-stabilization-time", "0", *entry, *options]
            process = subprocess.Popen(command, env=variables, stderr=subprocess.DEVNULL)
            stack.callback(process.wait)
            stack.callback(process.kill)
            http = httpx.Client(base_url=f"http://{address}", trust_env=False, timeout=30)
            members.append((process, stack.enter_context(http), address))
            wait_until(lambda http=http: count_voters(http) == len(members))
        yield members


def count_voters(http):
    status = http.get("/status").json()
    voters = [server for server in status.get("servers", ()) if server["suffrage"] == "voter"]
    return status.get("leader") and len(voters)


def path_of(key):
    return f"/kv/{quote(key, safe='')}"


def write_at_random(http, seed, count):
    """Put and delete: plainly, under keys, and in sessions, out of order and with repetitions."""
    rng = random.Random(seed)
    sessions = [http.post("/sessions").json().get("session") for _ in range(2)]
    sent, lows = [], Counter()
    for number in range(count):
        session, headers = rng.choice(sessions), {}
        kind = rng.choice(["plain", "key", "numbered", "numbered", "again"]) if session else "plain"
        if kind == "key":
            headers = {"Idempotency-Key": f'"key-{rng.randrange(count // 4)}"'}
        elif kind == "numbered":
            low = max(0, lows[session] - rng.randrange(3))
            lows[session] += rng.randrange(2)
            headers = {"Idempotency-Key": f'"{session}";seq={low + rng.randrange(9)};low={low}'}
        size = rng.choice([0, 1, 50, 70_000]) if number % 4 else None
        content = None if size is None else (rng.randbytes(50) * 1400)[:size]
        request = ("DELETE" if size is None else "PUT", path_of(rng.choice(KEYS)), content, headers)
        method, path, content, headers = rng.choice(sent) if kind == "again" and sent else request
        sent.append((method, path, content, headers))
        status = http.request(method, path, content=content, headers=headers).status_code
        assert status in (204, 410, 422)
    repeated = {"Idempotency-Key": f'"{sessions[0]}";seq=9999;low=9000'} if sessions[0] else {}
    assert http.put("/kv/repeated", content=b"first", headers=repeated).status_code == 204
    assert http.put("/kv/repeated", content=b"second").status_code == 204
    return repeated


def shown(http, repeated):
    listed = http.get("/kv").json()
    answers = {key["key"]: http.get(path_of(key["key"])) for key in listed["keys"]}
    return {
        "listed": listed,
        "values": {key: [got.content.hex(), got.headers["etag"]] for key, got in answers.items()},
        "last_index": http.get("/status").json()["last_index"],
        "repeated": repeated,
    }


def snapshot_index(directory):
    names = [path.name for path in directory.glob("n1/snapshots/*[0-9]")]
    return max((int(name.split("-")[1]) for name in names), default=0)


def record_service(directory, variables, *options):
    with service(directory, variables, *SNAPSHOTS, *options) as ((_, http, _),):
        write_at_random(http, 1, 45)
        wait_until(lambda: snapshot_index(directory))
        answers = shown(http, write_at_random(http, 2, 20))
    assert 0 < snapshot_index(directory) < answers["last_index"] - 10
    return answers


def record_service_log(directory, variables):
    with service(directory, variables) as ((_, http, _),):
        return shown(http, write_at_random(http, 3, 150))


def record_service_snapshot(directory, variables):
    """This member is stopped cleanly, and its snapshot has all commands."""
    eager = ("--snapshot-threshold", "1", *SNAPSHOTS[2:])
    with service(directory, variables, *eager) as ((process, http, _),):
        answers = shown(http, write_at_random(http, 4, 40))
        wait_until(lambda: snapshot_index(directory) == answers["last_index"])
        process.terminate()
        process.wait()
    return answers


def record_service_cluster(directory, variables):
    """`n3` is killed before the second write."""
    with service(directory, variables, size=3) as members:
        http = members[0][1]
        assert http.put("/kv/greeting", content=b"hello").status_code == 204
        wait_until(lambda: members[2][1].get("/status").json()["keys"] == 1)
        members[2][0].kill()
        members[2][0].wait()
        assert http.put("/kv/other", content=b"hello").status_code == 204
        wait_until(lambda: members[1][1].get("/status").json()["keys"] == 2)
    return {"keys": {"n1": 2, "n2": 2, "n3": 1}}


# Programs, which run in a process of the release


def make_notes():
    from rafthttp import FSM

    class Notes(FSM):
        def __init__(self):
            self.notes = []

        def apply(self, log):
            self.notes.append(log.data.decode())
            return len(self.notes)

        def snapshot(self):
            return Snapshot(json.dumps(self.notes).encode())

        def restore(self, source):
            self.notes = json.loads(source.read())

    return Notes()


class Snapshot:
    def __init__(self, data):
        self.data = data

    def persist(self, sink):
        sink.write(self.data)

    def release(self):
        pass


async def start_node(directory, fsm, *, sessions):
    from rafthttp import Node

    node = Node(
        "n1", "127.0.0.1:1", fsm=fsm, data_dir=directory / "n1", bootstrap=True, sessions=sessions
    )
    return await node.__aenter__()


async def raw_fsm(directory):
    fsm = make_notes()
    node = await start_node(directory, fsm, sessions=False)
    for note in ("a", "b", "é"):
        await node.apply(note.encode())
    await node.raft.snapshot()
    for note in ("c", "d" * 70_000, "e"):
        await node.apply(note.encode())
    return {"notes": fsm.notes}


async def sessions(directory, *, has_snapshot=True):
    """In each session, request 2 overtakes request 1, and both are repeated."""
    from rafthttp import SessionRequest

    fsm, requests = make_notes(), []
    node = await start_node(directory, fsm, sessions=True)
    for part in "ab":
        await node.apply(f"{part}-plain".encode())
        for lowest in (0, 1):
            session = (await node.open_session()).key
            for sequence in (2, 1, 2, 1):
                note = f"{part}-{lowest}-{sequence}"
                request = SessionRequest(session, sequence, lowest)
                result = await node.apply(note.encode(), request_id=request)
                requests.append([session.hex(), sequence, lowest, note, result])
        if part == "a" and has_snapshot:
            await node.raft.snapshot()
    return {"notes": fsm.notes, "requests": requests}


async def sessions_log(directory):
    return await sessions(directory, has_snapshot=False)


def envelope(kind, a=0, b=0):
    return b"\xf7RHSES\x01" + bytes([kind]) + SESSION + a.to_bytes(8) + b.to_bytes(8)


async def on_leader(servers, data):
    from rafthttp import RaftError

    while True:
        for server in servers:
            try:
                return await server.apply(data)
            except RaftError:
                await asyncio.sleep(0.01)


async def start_servers(directory, *, is_separate, running=3, is_new=True):
    import rafthttp as r

    network, servers, machines, stables = r.InmemNetwork(), [], [], []
    members = r.Configuration(tuple(r.Server(name, f"{name}:1") for name in NAMES))
    for name in NAMES:
        log, config = r.SqliteStore.open(directory / name, name), r.Config(name)
        stable = r.SqliteStore.open(directory / f"{name}-stable", name) if is_separate else log
        snapshots = r.FileSnapshotStore(directory / name / "snapshots")
        if is_new:
            await r.bootstrap_cluster(config, log, stable, snapshots, members)
        if len(servers) < running:
            machines.append(make_notes())
            fsm, transport = r.SessionFSM(machines[-1]), r.InmemTransport(network, f"{name}:1")
            servers.append(await r.Raft.start(config, fsm, log, stable, snapshots, transport))
            stables.append(stable)
    return servers, machines, stables


async def write_and_wait(servers, machines, *commands):
    for data in commands:
        count = await on_leader(servers, data)
    while any(len(machine.notes) < count for machine in machines):  # noqa: ASYNC110
        await asyncio.sleep(0.01)


def numbered(*sequences):
    return [envelope(2, sequence, 0) + b"%d" % sequence for sequence in sequences]


async def lagging_member(directory):
    servers, machines, _ = await start_servers(directory, is_separate=False, running=2)
    await write_and_wait(servers, machines, envelope(1), *numbered(2, 1, 2, 3))
    return {"notes": machines[0].notes}


def with_votes(machines, stables):
    import msgpack

    votes = [msgpack.unpackb(stable.get(b"HardState")) for stable in stables]
    return {"notes": machines[0].notes, "votes": dict(zip(NAMES, votes, strict=True))}


async def stable_store(directory):
    servers, machines, stables = await start_servers(directory, is_separate=True)
    await write_and_wait(servers, machines, envelope(1), *numbered(2, 1, 2, 3))
    for server in servers:
        await server.snapshot()
    await write_and_wait(servers, machines, *numbered(5, 4, 5, 6))
    return with_votes(machines, stables)


async def stable_store_continued(directory):
    """Release 0.12 runs the same program, and so converts the log and notes that."""
    servers, machines, stables = await start_servers(directory, is_separate=True, is_new=False)
    await write_and_wait(servers, machines, b"later")
    return with_votes(machines, stables)


async def run_and_die(program, directory):
    print(json.dumps(await globals()[program](Path(directory))), flush=True)
    os.kill(os.getpid(), signal.SIGKILL)


def record_program(directory, variables, program):
    command = [sys.executable, "-P", __file__, program, directory]
    done = subprocess.run(command, env=variables, stdout=subprocess.PIPE, timeout=120, check=False)
    assert done.returncode == -signal.SIGKILL
    return json.loads(done.stdout)


def main(scratch):
    from harness.archives.packing import pack

    def record(scene, function, *arguments, release="0.1", directory=None):
        directory = directory or scratch / scene
        directory.mkdir(exist_ok=True)
        answers = function(directory, environment(scratch, release), *arguments)
        names = sorted(path.name for path in directory.glob("n[0-9]*"))
        print(pack("0.1", scene, directory, names, answers))
        return directory

    record("service", record_service)
    record("service_without_sessions", record_service, "--no-sessions")
    record("service_log", record_service_log)
    record("service_snapshot", record_service_snapshot)
    record("service_cluster", record_service_cluster)
    for program in ("raw_fsm", "sessions", "sessions_log", "lagging_member", "stable_store"):
        directory = record(program, record_program, program)
    later = "stable_store_continued"
    record(later, record_program, later, release="0.12", directory=directory)


if __name__ == "__main__":
    if sys.argv[1:]:
        asyncio.run(run_and_die(*sys.argv[1:]))
    with tempfile.TemporaryDirectory() as name:
        main(Path(name))
