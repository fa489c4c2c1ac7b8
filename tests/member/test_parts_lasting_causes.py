"""A member that cannot serve names the cause and the remedy, however it is asked.

Each row of `STATES` brings n1 into one state. The test asks n1 in every way, follows the advice,
and then writes through n1.
"""

import asyncio
import io
import re
import shutil
import socket
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing, nullcontext, suppress
from functools import partial
from itertools import product

import pytest
from fastapi import FastAPI

from harness.servers.in_process import served
from harness.servers.ports import free_ports
from harness.servers.worker_nodes import WorkerNode
from harness.waiting import until
from rafthttp import (
    AsyncClient,
    Config,
    Configuration,
    Node,
    RaftError,
    ReplicaFailedError,
    Server,
    ShutdownError,
    StateMachine,
    TimedOutError,
    cli,
    command,
    form_cluster,
    query,
    recover_cluster,
)
from rafthttp.http.security.secret_files import new_secret, write_secret
from rafthttp.member.copies import repair
from rafthttp.raft import FileSnapshotStore, SqliteStore
from rafthttp.raft.raft import failed_disks

pytestmark = pytest.mark.wide

CALL_SECONDS = 1.0
PATIENCE_SECONDS = 60
QUICK = Config(heartbeat_timeout=0.3, election_timeout=0.3, leader_lease_timeout=0.2)


class Counter(StateMachine):
    count: int

    @command
    def add(self) -> None:
        self.count += 1

    @command
    def stop_n1(self) -> None:
        if threading.current_thread() is not threading.main_thread() and is_faulty.is_set():
            raise ReplicaFailedError("the price list is missing")

    @query
    def total(self) -> int:
        return self.count


is_faulty = threading.Event()


def send_mail() -> None:
    """A task to enqueue."""


class Site:
    """The members n1 to n3. n1 has a worker, and its member runs on another thread."""

    def __init__(self, directory):
        self.directory = directory
        addresses = [f"127.0.0.1:{port}" for port in free_ports(4)]
        self.address = dict(zip(("n1", "n2", "n3", "spare"), addresses, strict=True))
        self.members = addresses[:3]
        self.secret_file = directory / "secret"
        form_cluster(directory, self.members)
        self.nodes = {}
        self._serving = {}

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        is_faulty.clear()
        await self.stop(*self.nodes)

    async def start(self, name, **changes):
        settings = {
            "id": name,
            "address": self.address[name],
            "members": self.members,
            "data_dir": self.directory / name,
            "secret_file": self.secret_file,
            "config": QUICK,
            "timeout": CALL_SECONDS,
        } | changes
        node = WorkerNode(Counter, **settings) if name == "n1" else Node(Counter, **settings)
        node.task(send_mail)
        if name == "n1":
            node.member.task(send_mail)
            self.asked = settings
        host, port = settings["address"].split(":")
        listener = socket.create_server((host, int(port)))
        self._serving[name] = AsyncExitStack()
        await self._serving[name].enter_async_context(served(node.mount(FastAPI()), listener))
        self.nodes[name] = node

    async def start_all(self):
        for name in ("n2", "n3", "n1"):
            await self.start(name)
        await self.write()

    async def stop(self, *names):
        for name in names:
            del self.nodes[name]
            await self._serving.pop(name).aclose()

    def empty(self, *names):
        for name in names:
            shutil.rmtree(self.directory / name)

    async def restart_empty(self, name, **changes):
        await self.stop(name)
        self.empty(name)
        await self.start(name, **changes)

    async def recover(self, name):
        alone = Configuration((Server(name, self.address[name]),))
        snapshots = FileSnapshotStore(self.directory / name / "snapshots")
        with closing(SqliteStore.open(self.directory / name, None)) as store:
            await recover_cluster(Config(name), Counter, store, snapshots, alone)

    async def write(self, name="n1"):
        async with asyncio.timeout(90):
            while True:
                with suppress(RaftError):
                    return await self.nodes[name].call(Counter.add)
                await asyncio.sleep(0.05)

    async def in_member(self, work):
        """Run a function with the node of n1's member, on its event loop."""
        member = self.nodes["n1"].member

        async def run():
            result = work(member)
            return await result if hasattr(result, "__await__") else result

        loop = member._runner.parts().loop
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(run(), loop))

    async def let_lead(self, name):
        while getattr(self.nodes["n2"].leader, "id", None) != name:
            await self.write()
            for node in self.nodes.values():
                with suppress(RaftError):
                    await node.leadership_transfer(name)


def fill_disk(node):
    node.raft._driver.on_write_failed(0, OSError("No space left on device"))


# -- the states. Each yields patterns that every answer must have, and then follows the advice.


async def has_left(site):
    await site.start_all()
    await site.nodes["n1"].leave(timeout=PATIENCE_SECONDS)
    yield "left its cluster", "move its data directory aside", f"n3 at {site.address['n3']}"
    await site.restart_empty("n1")


async def was_removed_while_down(site):
    await site.start_all()
    await site.stop("n1")
    await site.write("n2")
    await site.nodes[site.nodes["n2"].leader.id].raft.remove_server("n1")
    await site.start("n1")
    yield "was removed", "move its data directory aside", f"n3 at {site.address['n3']}"
    await site.restart_empty("n1")


async def never_formed(site):
    site.empty("n1", "n2", "n3")
    await site.start("n1")
    yield f"connect to {site.address['n3']}", "formed only once all listed members run. Start them"
    await site.start("n2")
    await site.start("n3")


async def has_another_list(site):
    site.empty("n1", "n2", "n3")
    await site.start("n1", members=site.members[:2])
    await site.start("n2")
    await site.start("n3")
    yield "was started with another list of members", "with the same list"
    await site.stop("n1")
    await site.start("n1")


async def is_refused(site):
    site.empty("n1", "n2")
    await site.start("n2", members=[site.address["n2"]])
    await until(lambda: site.nodes["n2"].is_member, "n2 has data, so it starts without a list")
    await site.stop("n2")
    await site.start("n2", members=[])
    await site.start("n1")
    yield "n2 was started without a list", "start it again with the addresses of all members"
    await site.stop("n2")
    await site.start("n2")


async def joins_with_another_secret(site):
    site.empty("n1")
    write_secret(site.directory / "other", new_secret())
    await site.start("n1", secret_file=site.directory / "other")
    await site.start("n2")
    await site.start("n3")
    yield "without a member's signature", "the same secret"
    await site.stop("n1")
    await site.start("n1")


async def has_another_secret(site):
    write_secret(site.directory / "other", new_secret())
    await site.start("n1", secret_file=site.directory / "other")
    await site.start("n2")
    await site.start("n3")
    yield "The secret of n1 is not accepted", "Give all members the same secret"
    await site.stop("n1")
    await site.start("n1")


async def is_beside_a_recovered_cluster(site):
    await site.start_all()
    await site.stop("n1", "n2", "n3")
    await site.recover("n2")
    await site.start("n2")
    await site.start("n1")
    yield "which has replaced this one", "stop this member, move those data aside"
    await site.restart_empty("n1")


async def waits_for_readmission(site):
    await site.start_all()
    await site.stop("n1", "n3")
    site.empty("n1")
    await site.start("n1")
    yield "n1 is not a member yet", "more than half of the members must run with their data"
    await site.start("n3")


async def has_no_quorum(site):
    await site.start("n1")
    yield "n2", "n3", "must run|Start n2, n3"
    await site.start("n3")


async def has_lost_most_voters(site):
    await site.start_all()
    await site.stop("n2", "n3")
    site.empty("n2", "n3")
    await site.start("n2")
    await site.start("n3")
    yield "too many voters run without their data: n2, n3", "run `rafthttp recover`"
    await site.stop("n1", "n2", "n3")
    await site.recover("n1")
    for name in ("n1", "n2", "n3"):
        await site.start(name)


async def has_a_full_disk(site):
    await site.start_all()
    await site.in_member(fill_disk)
    yield "No space left on device", "free space or repair the disk|Repair it"
    await site.stop("n1")
    await site.start("n1")


async def sees_full_disks(site):
    await site.start_all()
    await site.let_lead("n1")
    fill_disk(site.nodes["n2"])
    fill_disk(site.nodes["n3"])
    await until(lambda: len(failed_disks(site.nodes["n1"].member.raft)) == 2, "n1 has heard it")
    await site.stop("n2", "n3")  # as their processes do
    yield "The disk has failed on n2, n3", "free space or repair the disk"
    await site.start("n2")


async def has_stopped_after_an_error(site):
    await site.start_all()
    is_faulty.set()
    with suppress(RaftError):
        await site.nodes["n2"].call(Counter.stop_n1)
    yield "the price list is missing", "must be started again"
    is_faulty.clear()
    await site.stop("n1")
    await site.start("n1")


async def runs_twice(site):
    await site.start_all()
    await site.stop("n1")
    shutil.copytree(site.directory / "n1", site.directory / "spare")
    await site.start("spare", id="n1", address=site.address["n1"])
    moved = {"address": site.address["spare"], "members": [*site.members, site.address["spare"]]}
    await site.start("n1", **moved)
    yield "n1 runs twice", "give it its own id and address, and an empty data directory"
    await site.restart_empty("n1", id="n4", **moved)


async def was_restored(site):
    await site.start_all()
    backup = str(site.directory / "nightly.tar.gz")
    asked = ["--url", site.address["n1"], "--secret-file", str(site.secret_file)]
    while await asyncio.to_thread(cli.run, ["backup", backup, *asked]):
        await site.write()  # a busy machine may have had an election
    await site.stop("n1", "n2", "n3")
    site.empty("n1")
    restore = ["restore", backup, "--data-dir", str(site.directory / "n1"), "--id", "n1"]
    restore += ["--address", site.address["n1"], "--members", ",".join(site.members)]
    assert await asyncio.to_thread(cli.run, restore) == 0
    await site.start("n1")
    yield "was restored from a backup", "all other listed servers run with empty data directories"
    site.empty("n2", "n3")
    await site.start("n2")
    await site.start("n3")


STATES = [
    has_left,
    was_removed_while_down,
    never_formed,
    has_another_list,
    is_refused,
    joins_with_another_secret,
    has_another_secret,
    is_beside_a_recovered_cluster,
    waits_for_readmission,
    has_no_quorum,
    has_lost_most_voters,
    has_a_full_disk,
    sees_full_disks,
    has_stopped_after_an_error,
    runs_twice,
    was_restored,
]

SHUT_DOWN = {
    has_left: ("worker",),
    has_stopped_after_an_error: ("member", "worker"),
}
"""Who gets a `ShutdownError` in which state. All other calls end with a `TimedOutError`."""

# -- the ways to ask


async def take_lock(caller):
    async with caller.lock("stock"):
        pass


CALLS = {
    "write": lambda caller: caller.call(Counter.add),
    "read": lambda caller: caller.call(Counter.total),
    "lock": take_lock,
    "queue": lambda caller: caller.enqueue(send_mail),
    "cache write": lambda caller: caller.cache.set("key", "value"),
    "cache read": lambda caller: caller.cache.get("key"),
}

COMMANDS = [
    "status",
    "cache keys shop",
    "cache get shop key",
    "cache delete shop key",
    "cache clear shop --yes",
    "lock list",
    "lock release stock --yes",
    "queue list",
    "queue show mail",
    "queue revive mail",
    "queue purge mail",
    "queue limit 1MiB",
    "job run report",
    "transfer",
    "transfer --to n2",
    "leave",
    "remove n3",
    "backup {directory}/backup.tar.gz",
    "dump",
    "snapshot",
    "snapshot --erase",
    "release hold",
    "release activate",
    "release pause",
    "release resume",
    "release wait",
]
NEED_NO_LEADER = {"snapshot", "release hold", "release wait", "leave"}
"""These commands may succeed, because n1 does them alone or asks the other members."""

REPAIR = "repair --from n2"
"""This command runs after the others, because a member answers no reads during a repair."""


class OutputByThread(io.TextIOBase):
    """Keeps apart what commands print at the same time."""

    encoding = "utf-8"

    def __init__(self):
        self.texts = defaultdict(str)

    def write(self, text):
        self.texts[threading.get_ident()] += text
        return len(text)


def run_command(site, output, line):
    arguments = line.format(directory=site.directory).split()
    arguments += ["--url", site.asked["address"], "--secret-file", str(site.asked["secret_file"])]
    code = cli.run([*arguments, "--timeout", str(2 * CALL_SECONDS)])
    return code, output.texts.pop(threading.get_ident(), "")


async def make_call(call):
    try:
        await call
    except RaftError as error:
        return type(error), str(error)
    return None, ""


async def ask(way, once, words, turns=None):
    """Return the class or the exit code of a failure that has the words.

    A member needs a moment to find the cause, and a busy one may not answer before a timeout.
    Repetitions take `turns`, or else they keep a busy machine too busy to answer any of them.
    """

    def is_final(kind, text):
        return all(re.search(word, text) for word in words) or (way in NEED_NO_LEADER and kind == 0)

    kind, text = await once()
    if is_final(kind, text):
        return kind
    async with turns or nullcontext():
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not is_final(kind, text):
            assert time.monotonic() < deadline, f"{way} answers {kind}: {text}"
            await asyncio.sleep(0.1)
            kind, text = await once()
    return kind


async def ask_in_every_way(site, words, commands):
    """Return the classes of the calls' errors, and the exit codes of the commands."""
    output = OutputByThread()
    settings = {"key_file": site.asked["secret_file"], "timeout": 2 * CALL_SECONDS}
    loop = asyncio.get_running_loop()
    with pytest.MonkeyPatch.context() as patch, ThreadPoolExecutor(len(commands)) as threads:
        patch.setattr(sys, "stdout", output)
        patch.setattr(sys, "stderr", output)
        patch.setattr(repair, "_STEP_SECONDS", CALL_SECONDS / 2)
        run = partial(loop.run_in_executor, threads, run_command, site, output)
        async with AsyncClient([site.asked["address"]], **settings) as client:
            ways = {line: partial(run, line) for line in commands}
            for name, call in CALLS.items():
                ways["member", name] = lambda call=call: make_call(site.in_member(call))
                ways["worker", name] = lambda call=call: make_call(call(site.nodes["n1"]))
                ways["client", name] = lambda call=call: make_call(call(client))
            await ask("read", ways["member", "read"], words)  # from now on, the cause is known
            turns = asyncio.Semaphore(8)
            async with asyncio.TaskGroup() as group:
                asked = {way: group.create_task(ask(way, ways[way], words, turns)) for way in ways}
        kinds = {way: task.result() for way, task in asked.items()}
        return kinds | {REPAIR: await ask(REPAIR, partial(run, REPAIR), words)}


@pytest.mark.parametrize("state", STATES)
async def test_every_way_to_ask_names_the_cause_and_a_remedy_that_works(state, tmp_path):
    async with Site(tmp_path) as site:
        steps = state(site)
        words = await anext(steps)
        # A member with a full disk can still leave, and would then be in another state.
        commands = [line for line in COMMANDS if (line, state) != ("leave", has_a_full_disk)]
        kinds = await ask_in_every_way(site, words, commands)

        shut_down = SHUT_DOWN.get(state, ())
        for caller, name in product(("member", "worker", "client"), CALLS):
            assert kinds[caller, name] is (ShutdownError if caller in shut_down else TimedOutError)
        assert {line for line in commands if kinds[line] == 0} <= NEED_NO_LEADER
        assert kinds["status"] == (1 if "member" in shut_down else 3)

        await anext(steps, None)
        await site.write()


async def test_a_client_passes_over_a_member_that_has_left(tmp_path):
    async with Site(tmp_path) as site:
        await anext(has_left(site))
        await until(lambda: site.nodes["n1"].leader is None, "n1 forwards no more")
        async with AsyncClient(site.members, key_file=site.secret_file, timeout=60) as client:
            await client.cache.set("key", "value")
        assert await site.nodes["n2"].cache.get("key") == "value"


@pytest.mark.gate
async def test_calls_that_wait_for_one_session_all_name_the_cause(tmp_path):
    async with Site(tmp_path) as site:
        words = await anext(never_formed(site))
        settings = {"key_file": site.secret_file, "timeout": CALL_SECONDS}
        async with AsyncClient(site.members[:1], **settings) as client:

            async def write_at_once():
                calls = (make_call(client.cache.set("key", number)) for number in range(20))
                *_, last = await asyncio.gather(*calls)
                return last

            assert await ask("the last write", write_at_once, words) is TimedOutError
