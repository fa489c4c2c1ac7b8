"""The background tasks of a node: none ends unseen, and a stop is not taken for an error."""

import asyncio
import logging

import httpx
import pytest
from fastapi import FastAPI

from harness.raft.memory_cluster import Recorder
from harness.servers.error_ids import details
from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import until
from rafthttp import Node, StateMachine, command
from rafthttp.member.forwarding.requests import MemberRequests
from rafthttp.member.membership import member as membership
from rafthttp.member.monitoring.poll import Monitor


class Counter(StateMachine):
    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count


async def fail(*_):
    raise KeyError("planted")


async def probes(address):
    async with httpx.AsyncClient(base_url=f"http://{address}/raft/", verify=False) as client:
        answers = [await client.get(path) for path in ("healthz", "readyz")]
    return {(answer.status_code, answer.text) for answer in answers}


def errors(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]


def only_member(listener, tmp_path):
    address = address_of(listener)
    return Node(Recorder(), address=address, members=[address], data_dir=tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("is_needed", [True, False])
async def test_a_task_that_keeps_failing_fails_the_probes_if_the_node_needs_it(
    tmp_path, monkeypatch, caplog, is_needed
):
    monkeypatch.setattr(
        *((MemberRequests, "watch_leader") if is_needed else (Monitor, "run")), fail
    )
    monkeypatch.setattr(membership, "EMPTY_SECONDS", 0.0)
    listener = loopback_listener()
    node = only_member(listener, tmp_path)
    async with served(node.mount(FastAPI()), listener):
        await until(lambda: "after 5 failures in a row" in caplog.text and node.leader)
        ((status, text),) = await probes(node.address)
    assert status == (503 if is_needed else 200)
    assert (
        "must be started again: the task that follows the leader keeps"
        in details(text, caplog.text)
    ) is is_needed


async def test_a_node_whose_join_has_failed_fails_its_probes(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(membership, "find_cluster", fail)
    listener = loopback_listener()
    node = only_member(listener, tmp_path)
    async with served(node.mount(FastAPI()), listener):
        await until(lambda: "KeyError: 'planted'" in caplog.text)
        ((status, text),) = await probes(node.address)
    assert status == 503
    assert "the task that forms or joins the cluster has failed (KeyError)" in details(
        text, caplog.text
    )


async def test_tasks_that_other_code_cancels_are_logged_and_started_again(caplog):
    async with Node(Counter) as node:
        await node.call(Counter.add)
        tasks = node._runner.running.tasks
        cancelled = [task for task, is_kept in tasks._tasks.items() if is_kept]
        names = {task.get_name() for task in cancelled}
        for task in cancelled:
            task.cancel()
        await asyncio.wait(cancelled)
        assert names <= {task.get_name() for task in tasks.tasks}
        async with node.lock("x"):
            assert await node.call(Counter.add) == 2
    assert len(errors(caplog)) == len(names) > 5


async def test_tasks_end_quietly_with_the_server(caplog):
    async with Node(Counter) as node:
        await node.call(Counter.add)
        await node.raft.shutdown()
        tasks = node._runner.running.tasks
        await until(lambda: "follows the leader" not in [one.get_name() for one in tasks.tasks])
    assert not errors(caplog)


@pytest.mark.parametrize("is_stopped", [True, False])
def test_no_task_is_reported_or_left_behind_at_the_end_of_a_program(caplog, is_stopped):
    async def main():
        node, is_working = Node(Counter), asyncio.Event()

        @node.job()
        async def work(_):
            is_working.set()
            await asyncio.Event().wait()

        await node.start()
        await is_working.wait()
        if is_stopped:
            await node.stop()
        return asyncio.get_running_loop()

    loop = asyncio.run(main())
    assert "internal error" not in caplog.text
    assert not asyncio.all_tasks(loop)
