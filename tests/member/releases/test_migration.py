"""A cluster tries a migration before it logs it, and can go back if the trial fails."""

import asyncio
import dataclasses
import logging
import os
import re
import shutil
import threading
import time
import uuid
from contextlib import suppress
from decimal import Decimal
from typing import Annotated

import pytest

from harness.servers.deployments import deploy, until_detail
from harness.servers.typed_nodes import TypedNodes
from harness.state.marked_shops import CleanOrder, CleanShop, FirstShop, MarkedShop
from harness.state.shop_releases import why_not_ready
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import Node, PausedError, RaftError, Removed, StateMachine, Was, command, migration
from rafthttp.interpreter import bare_fork
from rafthttp.member.copies import repair
from rafthttp.member.releases import trials
from rafthttp.raft.errors import ReplicaFailedError, VersionError
from rafthttp.state.replica import child_process
from rafthttp.testing import open_backup


class Raising(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        self.total = Decimal(int("secret " + self.orders[0].customer))


class Hanging(MarkedShop):
    @migration(version=2, timeout=0.3)
    def to_decimal(self) -> None:
        time.sleep(60)


class Spinning(MarkedShop):
    @migration(version=2, timeout=0.3)
    def to_decimal(self) -> None:
        while self.orders:
            pass


class Exiting(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        raise SystemExit


class Random(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        MarkedShop.to_decimal(self)
        self.by_customer[str(uuid.uuid4())] = []


class Unordered(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        MarkedShop.to_decimal(self)
        self.by_customer = {name: [] for name in {"ann", "bob"}}  # noqa: PLC0208


class Forgetful(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        self.total = Decimal(self.total)


class Unkept(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        MarkedShop.to_decimal(self)
        self.by_customer["lock"] = threading.Lock()


class Crashing(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        os._exit(3)


FAULTS = {
    Crashing: "the migration has crashed",
    Raising: r"to_decimal\(\) raised ValueError .*test_migration\.py, line \d+",
    Hanging: "has not ended within 0.3 s",
    Spinning: "has not ended within 0.3 s",
    Exiting: "raised SystemExit",
    Random: "different values in by_customer",
    Unordered: "different values in by_customer",
    Forgetful: "price still has the type int in 1 object",
    Unkept: "by_customer",
}


class Notes(StateMachine):
    texts: list[str]
    drafts: list[str]

    @command
    def add(self, text: str) -> int:
        self.texts.append(text)
        return len(self.texts)


class WithoutDrafts(Notes):
    """A removal is the only release with a trial that can roll without a pause."""

    version = 2
    oldest = 1
    drafts: Annotated[list[str], Removed(dropped=True)]


def is_active(nodes):
    return not any(node._typed.fsm.rules.differ for node in nodes.running.values())


@pytest.mark.wide
async def test_a_removal_rolls_without_a_failed_call(tmp_path):
    async with TypedNodes(tmp_path, Notes) as nodes:
        await nodes.running[0].call(Notes.add, "first")
        await deploy(nodes, WithoutDrafts, 0, 1)
        new = nodes.running[0]
        assert (await new.read()).texts == ["first"]
        assert "n3" in await until_detail(new, "new release")
        counts = [0, 1]

        async def add():
            while True:
                counts.append(await new.call(Notes.add, "next"))

        adding = asyncio.create_task(add())
        await deploy(nodes, WithoutDrafts, 2)
        await until(lambda: is_active(nodes), "the activation")
        call_count = len(counts)
        await until(lambda: len(counts) > call_count or adding.done(), "a further call")
        assert not adding.done()
        adding.cancel()

        assert counts == list(range(len(counts)))


@pytest.mark.wide
async def test_a_migration_keeps_a_backup_and_its_marks_can_then_be_deleted(tmp_path):
    async with TypedNodes(tmp_path, FirstShop) as nodes:
        await nodes.running[0].call(FirstShop.add, "ann", 3, "555")
        await deploy(nodes, MarkedShop)
        await until(lambda: is_active(nodes), "the migration")
        new = nodes.running[0]
        assert await new.call(MarkedShop.place, "bob", 1) == 1
        with pytest.raises(VersionError, match="removed"):
            await new.call(MarkedShop.add_coupon, "may")
        await deploy(nodes, CleanShop)
        for node in nodes.running.values():
            shop = await node.read()
            assert shop.orders[0] == CleanOrder("ann", Decimal(3))
            assert shop.by_customer["bob"] == [1]

    (backup,) = tmp_path.glob("*/migrations/*")
    assert open_backup(FirstShop, backup).items[0].fax == "555"
    assert open_backup(MarkedShop, backup).by_customer["ann"] == [0]
    with pytest.raises(ReplicaFailedError, match="first open them with version 2"):
        open_backup(CleanShop, backup)


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.wide)])
async def test_the_first_read_after_a_start_of_all_members_has_the_new_shape(tmp_path, size):
    async with TypedNodes(tmp_path, FirstShop, size) as nodes:
        await nodes.running[0].call(FirstShop.add, "ann", 3)
        for number in range(size):
            await nodes.stop(number)

        async def start_and_read(number):
            node = await nodes.start(number, MarkedShop)
            return dict((await node.read()).by_customer)

        assert await asyncio.gather(*map(start_and_read, range(size))) == [{"ann": [0]}] * size


@pytest.mark.wide
@pytest.mark.parametrize("machine", FAULTS, ids=lambda machine: machine.__name__)
@pytest.mark.parametrize("size", [1, 3])
async def test_a_failed_trial_shows_no_value_and_leaves_the_way_back(
    tmp_path, caplog, machine, size
):
    caplog.set_level(logging.ERROR)
    async with TypedNodes(tmp_path, FirstShop, size) as nodes:
        await nodes.running[0].call(FirstShop.add, "ann", 3, "555")
        await deploy(nodes, machine)
        node = nodes.running[0]

        text = await until_detail(node, "its trial has failed")
        with pytest.raises(PausedError):
            _ = node.state
        assert "serves nothing yet" in await why_not_ready(node)

        await deploy(nodes, FirstShop)
        assert await nodes.running[0].call(FirstShop.add, "bob", 4) == 1
        assert (await nodes.running[0].read()).items[0].fax == "555"
    assert re.search(FAULTS[machine], text), text
    assert re.search(FAULTS[machine], caplog.text)
    assert "secret" not in text
    assert ("secret ann" in caplog.text) == (machine is Raising)
    assert not list(tmp_path.glob("*/migrations/*"))
    caplog.clear()


class Slow(MarkedShop):
    @migration(version=2)
    def to_decimal(self) -> None:
        time.sleep(0.4)
        MarkedShop.to_decimal(self)


@pytest.mark.wide
async def test_a_removal_that_would_hold_up_calls_for_long_waits_for_the_operator(
    tmp_path, run, monkeypatch
):
    run_in_process = trials.Trials._run_in_process

    async def run_slowly(*arguments, **options):
        await asyncio.sleep(1.0)
        return await run_in_process(*arguments, **options)

    def shorten_timeout(_, node):
        node._runner.arguments = dataclasses.replace(node._runner.arguments, call_timeout=1.0)

    monkeypatch.setattr(trials.Trials, "_run_in_process", run_slowly)
    async with TypedNodes(tmp_path, Notes, declare=shorten_timeout) as nodes:
        await patiently(nodes.running[0].call_once, "first", Notes.add, "first")
        await deploy(nodes, WithoutDrafts)
        node = nodes.running[0]
        await until_detail(node, "Run `rafthttp release activate` at a quiet time")
        assert await patiently(node.call_once, "second", Notes.add, "second") == 2

        code, text = await run(node, "release", "activate")
        assert (code, "The state from before is the backup" in text) == (0, True), text
        await until(lambda: is_active(nodes), "the activation")


@pytest.mark.wide
async def test_a_fork_that_waits_for_a_lock_is_replaced_and_a_migration_may_sleep(
    tmp_path, monkeypatch
):
    try_in_fork = trials._try_in_fork
    has_waited = tmp_path / "has-waited"

    def wait_in_first_fork(*arguments):
        if not has_waited.exists():
            has_waited.touch()
            threading.Event().wait()
        return try_in_fork(*arguments)

    monkeypatch.setattr(trials, "_try_in_fork", wait_in_first_fork)
    monkeypatch.setattr(child_process, "_IDLE_POLLS_MAX", 4)  # less than `Slow` sleeps
    async with TypedNodes(tmp_path, FirstShop, 1) as nodes:
        await nodes.running[0].call(FirstShop.add, "ann", 3)
        await deploy(nodes, Slow)
        assert (await patiently(nodes.running[0].read)).by_customer == {"ann": [0]}
    assert has_waited.exists()


async def patiently(function, *arguments):
    for _ in range(20):
        with suppress(RaftError):
            return await function(*arguments)
    raise AssertionError("the cluster has no leader")


@pytest.mark.wide
@pytest.mark.parametrize("size", [1, 3])
async def test_under_a_hold_a_migration_shows_no_value_and_activate_names_a_failure(
    tmp_path, run, size
):
    async with TypedNodes(tmp_path, FirstShop, size) as nodes:
        await nodes.running[0].call(FirstShop.add, "ann", 3)
        await run(nodes.running[0], "release", "hold")
        await deploy(nodes, Raising)
        await until_detail(nodes.running[0], "A new release waits on n1")
        with pytest.raises(PausedError):
            _ = nodes.running[0].state

        code, text = await run(nodes.running[0], "release", "activate")
        assert (code, "secret ann" in text, "any hold stays" in text) == (1, True, True), text
        await asyncio.sleep(1.5)  # the next round of the leader must not forget the failure
        _, text = await run(nodes.running[0], "status")
        assert re.search(r"ValueError .*line \d+", text), text
        assert re.search(r" 2 \([0-9a-f]{6}\) ", text), text
        assert "secret" not in text

        await deploy(nodes, MarkedShop)
        code, text = await run(nodes.running[0], "release", "activate")
        assert (code, "Nothing is held" in text) == (0, True), text
        assert (await nodes.running[0].read()).by_customer == {"ann": [0]}


@pytest.mark.wide
async def test_a_member_that_cannot_fork_tries_in_a_new_process(tmp_path, monkeypatch):
    monkeypatch.setattr(bare_fork, "_PLATFORM", "darwin")
    async with Node(FirstShop, data_dir=tmp_path) as node:
        await node.call(FirstShop.add, "ann", 3)
    async with Node(MarkedShop, data_dir=tmp_path, timeout=60) as node:
        assert (await node.read()).by_customer == {"ann": [0]}


@pytest.mark.wide
async def test_a_frozen_program_does_not_start_itself_for_a_trial(tmp_path, monkeypatch):
    program = tmp_path / "daemon"
    program.write_text(f"#!/bin/sh\ntouch '{tmp_path}/started'\n")
    program.chmod(0o700)
    monkeypatch.setattr("sys.executable", str(program))
    monkeypatch.setattr("sys.frozen", True, raising=False)
    async with Node(FirstShop, data_dir=tmp_path / "data") as node:
        await node.call(FirstShop.add, "ann", 3)
    async with Node(MarkedShop, data_dir=tmp_path / "data", timeout=60) as node:
        assert (await node.read()).by_customer == {"ann": [0]}
    assert not (tmp_path / "started").exists()


@pytest.mark.slow
async def test_without_memory_or_disk_the_operator_can_go_on(tmp_path, run, monkeypatch):
    def lack_memory():
        raise MemoryError("only 1 MiB are free")

    async with TypedNodes(tmp_path, FirstShop, 1) as nodes:
        await nodes.running[0].call(FirstShop.add, "ann", 3)
        monkeypatch.setattr(trials, "check_room_for_copy", lack_memory)
        (tmp_path / "n1" / "migrations").touch()
        await deploy(nodes, MarkedShop)
        node = nodes.running[0]
        await until_detail(node, "--without-trial")

        code, text = await run(node, "release", "activate", "--without-trial")
        assert (code, "--without-backup" in text) == (1, True), text
        code, text = await run(node, "release", "activate", "--without-trial", "--without-backup")
        assert code == 0, text
        assert (await node.read()).by_customer == {"ann": [0]}


@pytest.mark.wide
async def test_only_the_newest_three_backups_stay(tmp_path):
    class Counter(StateMachine):
        count: int = 0

    async with Node(Counter, data_dir=tmp_path) as node:
        await until(lambda: node._typed.fsm.rules.active, "the first activation")
    for number in range(2, 7):

        class Next(Counter, migrated=number - 1 if number > 2 else 0):
            version = number

            @migration(version=number)
            def add(self) -> None:
                self.count += 1

        async with Node(Next, data_dir=tmp_path) as node:
            assert (await node.read()).count == number - 1

    names = sorted(file.name[:9] for file in (tmp_path / "migrations").iterdir())
    assert names == ["version-3", "version-4", "version-5"]


@pytest.mark.wide
async def test_the_first_command_on_a_single_member_is_written_by_the_new_rules(tmp_path):
    class First(StateMachine):
        @command
        def pay(self, amount: int = 500) -> str:
            return repr(amount)

    class Second(First):
        version = 2

        @command
        def pay(self, amount: Annotated[Decimal, Was(int, default=500)] = Decimal(5)) -> str:
            return repr(amount)

    async with Node(First, data_dir=tmp_path) as node:
        await node.call(First.pay)
    async with Node(Second, data_dir=tmp_path) as node:
        assert await node.call(Second.pay) == "Decimal('5')"


@pytest.mark.wide
async def test_a_rollback_after_a_crash_in_the_migration_is_refused(tmp_path):
    data_dir = tmp_path / "data"
    crashed = tmp_path / "crashed"
    member_pid = os.getpid()

    class Interrupted(MarkedShop):
        @migration(version=2)
        def to_decimal(self) -> None:
            if os.getpid() == member_pid:
                shutil.copytree(data_dir, crashed)
            MarkedShop.to_decimal(self)

    async with Node(FirstShop, data_dir=data_dir) as node:
        await node.call(FirstShop.add, "ann", 3)
    async with Node(Interrupted, data_dir=data_dir) as node:
        await node.read()

    with pytest.raises(ReplicaFailedError, match="version 2 of FirstShop is active"):
        await Node(FirstShop, data_dir=crashed).start()
    async with Node(MarkedShop, data_dir=crashed) as node:
        assert (await node.read()).by_customer == {"ann": [0]}


@pytest.mark.wide
async def test_a_backup_that_is_nearly_done_when_its_trial_fails_is_removed(
    tmp_path, monkeypatch, caplog
):
    has_failed = threading.Event()
    has_name = tmp_path / "has-name"

    def sync_slowly(_):
        has_name.touch()
        has_failed.wait(TIMEOUT_SECONDS)

    class Late(MarkedShop):
        @migration(version=2)
        def to_decimal(self) -> None:
            while not has_name.exists():
                time.sleep(0.01)
            raise ValueError

    async with Node(FirstShop, data_dir=tmp_path / "data") as node:
        await node.call(FirstShop.add, "ann", 3)
    monkeypatch.setattr(repair, "sync_directory", sync_slowly)
    async with Node(Late, data_dir=tmp_path / "data") as node:
        await until(has_name.exists, "the backup has its name")
        await until(lambda: node._runner.parts().agreement.migrator.waits_for.is_trial_failed)
        has_failed.set()
        assert list((tmp_path / "data" / "migrations").iterdir()) == []
    caplog.clear()
