"""A run depends on its seed alone: not on earlier runs, or on anything else in the process."""

import asyncio
import random
import secrets
import socket

from harness.server_simulator.runs import simulated
from rafthttp.http.descriptors.listening_socket import Listening
from rafthttp.raft.offline.backup_info import describe
from rafthttp.raft.storage.protocols import SnapshotMeta
from rafthttp.raft.types import Configuration


def run(scenario):
    with simulated(random.Random(1), scenario.__name__) as loop:
        return loop.run(scenario(loop))


def test_a_set_of_futures_has_the_same_order_in_each_run():
    async def order(loop):
        futures = [loop.create_future() for _ in range(5)]
        return tuple(futures.index(future) for future in set(futures))

    assert len({run(order) for _ in range(16)}) == 1


def test_a_set_of_tasks_has_the_same_order_in_each_run():
    async def order(loop):
        tasks = [loop.create_task(asyncio.sleep(0, number)) for number in range(6)]
        done, _ = await asyncio.wait(tasks)
        return tuple(task.result() for task in done)

    assert len({run(order) for _ in range(16)}) == 1


def test_the_tasks_of_a_process_are_listed_oldest_first():
    async def scenario(loop):
        tasks = [loop.create_task(asyncio.sleep(0 if number % 11 else 2)) for number in range(99)]
        await asyncio.sleep(1)
        assert loop.tasks_of(loop.world) == [asyncio.current_task(), *tasks[::11]]

    run(scenario)


def test_secret_numbers_follow_the_seed():
    async def draw(_loop):
        return secrets.randbits(62), secrets.token_hex(8)

    assert run(draw) == run(draw)


def test_a_backup_has_the_same_date_in_each_run():
    async def date(_loop):
        return describe(SnapshotMeta("1-1", 1, 1, Configuration(()), 1, 0), None).taken_at

    assert run(date) == run(date)


def test_a_simulated_server_finds_no_real_socket():
    async def finds_socket(_loop):
        return Listening().find(None)

    with socket.create_server(("127.0.0.1", 0)):
        assert Listening().find(None)
        assert not run(finds_socket)
