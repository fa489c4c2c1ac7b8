"""A command that stops every member is named, and a correction by index gets past it."""

import asyncio
import re

import pytest

from harness.pages import block, run_python
from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import (
    FSM,
    AsyncClient,
    Node,
    Outcome,
    RaftError,
    ReplicaFailedError,
    StateMachine,
    cli,
    command,
)


def halls(refuses_from=None):
    class Halls(StateMachine):
        seats: dict[str, list[str | None]]

        @command
        def add(self, name: str, count: int) -> None:
            if refuses_from is not None and self.entry.index >= refuses_from and count > 1000:
                raise ValueError("at most 1000 seats")
            self.seats[name] = []
            self.seats[name] += [None] * count

    return Halls


@pytest.mark.wide
async def test_a_correction_by_index_keeps_every_earlier_write(tmp_path, caplog):
    first = halls()
    async with TypedNodes(tmp_path, first) as nodes:
        await nodes.running[0].call(first.add, "arena", 2000)
        for node in nodes.running.values():
            await node.read()
        with pytest.raises(RaftError, match=r"Halls\.add\(\) at log index \d+ raised MemoryError"):
            await nodes.running[nodes.leader].call(first.add, "typo", 10**15)
        stopped = nodes.running.values()
        await until(
            lambda: sum(bool(one.raft.failure) for one in stopped) >= 2, "no quorum is left"
        )
        for node in filter(lambda one: one.raft.failure, stopped):
            probe = await node._runner.parts().obstacle(must_be_ready=False)
            index = int(
                re.search(r"Halls\.add\(\) at log index (\d+) raised MemoryError", probe.text)[1]
            )
        assert f"at log index {index} raised MemoryError" in caplog.text
        assert "other members go on" not in caplog.text

        for number in range(3):
            await nodes.stop(number)
        for number in range(3):
            await nodes.start(number, halls(refuses_from=index))
        for node in nodes.running.values():
            assert {name: len(one) for name, one in (await node.read()).seats.items()} == {
                "arena": 2000
            }


@pytest.mark.slow
async def test_only_those_with_a_key_learn_the_cause_from_a_stopped_member(tmp_path, capsys):
    first, cause = halls(), r"Halls\.add\(\) at log index \d+ raised MemoryError"
    secret, other = tmp_path / "secret", tmp_path / "other"
    async with TypedNodes(tmp_path, first, 1) as nodes:
        node = nodes.running[0]

        async def status(secret_file):
            words = ["status", "--url", node.address, "--secret-file", str(secret_file)]
            assert await asyncio.to_thread(cli.run, words) == 1
            return capsys.readouterr().err

        async with AsyncClient([node.address], key_file=secret, timeout=2) as client:
            await client.call(first.add, "arena", 2000)
            for outcome in (Outcome.UNKNOWN, Outcome.DEFINITE):
                with pytest.raises(RaftError, match=cause) as caught:
                    await client.call(first.add, "typo", 10**15)
                assert caught.value.outcome is outcome
        assert re.search(cause, await status(secret))
        assert cli.run(["secret", str(other)]) == 0
        refusal = await status(other)
        assert "--secret-file FILE" in refusal
        assert "MemoryError" not in refusal


@pytest.mark.slow
async def test_a_correction_without_the_index_is_refused_as_it_would_delete_a_write(tmp_path):
    first = halls()
    async with Node(first, data_dir=tmp_path) as node:
        await node.call(first.add, "arena", 2000)
        with pytest.raises(RaftError):
            await node.call(first.add, "typo", 10**15)
    with pytest.raises(ReplicaFailedError, match="the replay of the log differs"):
        await Node(halls(refuses_from=0), data_dir=tmp_path).start()


@pytest.mark.slow
async def test_the_correction_of_the_manual_gets_past_the_command(tmp_path):
    first = halls()
    async with Node(first, data_dir=tmp_path) as node:
        await node.call(first.add, "arena", 2000)
        index = node.raft.applied_index + 1
        with pytest.raises(RaftError, match=f"Halls.add.. at log index {index} raised MemoryError"):
            await node.call(first.add, "typo", 10**15)
    code = block("docs/operate/repair.md", "self.entry.index >= 4711")
    page = await run_python(
        code.replace("4711", str(index)), StateMachine=StateMachine, command=command
    )
    async with Node(page.Halls, data_dir=tmp_path) as node:
        assert list((await node.read()).seats) == ["arena"]


class Greedy(FSM):
    def apply(self, log):
        if log.data == b"all":
            raise MemoryError

    def restore(self, source):
        """There is no state."""


async def test_the_failure_of_an_fsm_names_its_exception_and_the_exact_index():
    async with Node(Greedy()) as node:
        await node.apply(b"some")
        index = node.raft.applied_index + 1
        with pytest.raises(RaftError):
            await node.apply(b"all")
        assert isinstance(node.raft.failure, MemoryError)
        with pytest.raises(RaftError, match=f"MemoryError .* at log index {index}"):
            await node.apply(b"more")
        assert f"at log index {index}" in node.raft.stats()["failure"]
