"""Readers of changes share their work, keep no command alive, and do not disturb each other."""

import asyncio
import random
import tracemalloc
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any

import pytest

from harness.state.typed_members import Members
from harness.suite.sizes import some_quick
from harness.waiting import until
from rafthttp import ShutdownError, StateMachine, command
from rafthttp.state import changes
from rafthttp.state.replica import history


@dataclass
class Upload:
    data: bytes
    tags: list[str]


class Files(StateMachine):
    @command
    def put(self, key: int, value: Any = None) -> None:
        if key < 0:
            raise ValueError(key)

    @command
    def upload(self, upload: Upload) -> None:
        pass


class Copy:
    """A copy of the state, and readers of its changes."""

    def __init__(self):
        self.readers = []
        self.members = Members(Files)
        self.fsm = self.members.first.fsm
        self.changes = changes.Changes(self.fsm, lambda: asyncio.sleep(0))

    def call(self, function, *args):
        self.members.call(function, *args)
        self.members.log[-1] = None
        self.fsm.end_batch()

    def reader(self, after=None, **options):
        after = self.fsm.history.index if after is None else after
        self.readers.append(self.changes.after(after, **options))  # the loop's end closes them
        return self.readers[-1]

    async def waiting(self, readers):
        tasks = [asyncio.ensure_future(anext(one)) for one in readers]
        await until(lambda: self.count_waiting() == len(tasks), "the readers wait")
        return tasks

    def count_waiting(self):
        return sum(len(one._waiting) for one in self.changes._readers.values())


@pytest.fixture
def copy():
    made = Copy()
    yield made
    assert not made.changes._readers


def has_key(wanted):
    return lambda _, arguments: arguments["key"] == wanted


async def test_readers_share_bytes_but_nothing_that_they_could_change(copy):
    def spoil(_, arguments):
        for value in arguments.values():
            value.clear()
        return True

    readers = [copy.reader(where=where) for where in (spoil, None, None)]
    cycle = [bytes(1000)]
    cycle.append(cycle)
    copy.call(Files.upload, Upload(bytes(1000), ["a"]))
    first, second = [(await anext(one)).arguments["upload"] for one in readers[:2]]
    first["tags"].append("b")
    second["tags"].clear()
    third = (await anext(readers[2])).arguments["upload"]
    assert third == {"data": bytes(1000), "tags": ["a"]}
    assert first["data"] is second["data"] is third["data"]
    copy.call(Files.put, 1, cycle)
    first, second = [(await anext(one)).arguments["value"] for one in readers[1:]]
    assert first[1] is first is not second
    assert first[0] is second[0]


async def test_arguments_are_prepared_once_and_only_for_readers_that_ask_for_it(copy):
    def in_order(name, arguments):
        prepared.append(name)
        arguments["value"].sort()
        return arguments

    prepared = []
    tasks = await copy.waiting([copy.reader(prepare=one) for one in (in_order, None, in_order)])
    copy.call(Files.put, 1, [2, 1])
    values = [change.arguments["value"] for change in await asyncio.gather(*tasks)]
    assert (values, prepared) == ([[1, 2], [2, 1], [1, 2]], ["put"])
    assert values[0] is not values[2]


async def test_a_command_is_decoded_once_and_wakes_only_readers_that_want_it(copy, monkeypatch):
    decoded, decode = [], changes.decode_call
    monkeypatch.setattr(changes, "decode_call", lambda data: decoded.append(1) or decode(data))
    tasks = await copy.waiting([copy.reader(where=has_key(key % 10)) for key in range(100)])
    futures = list(next(iter(copy.changes._readers.values()))._waiting.values())
    copy.call(Files.put, 3)
    await asyncio.gather(*tasks[3::10])
    assert (len(decoded), sum(one.done() for one in futures)) == (1, 10)
    copy.changes.end()
    ends = await asyncio.gather(*tasks, return_exceptions=True)
    assert sum(isinstance(one, StopAsyncIteration) for one in ends) == 90


async def test_readers_that_stall_or_wait_keep_no_command_alive(copy, monkeypatch):
    size = 200_000
    monkeypatch.setattr(history, "SIZE_BYTES_MAX", 3 * size)
    copy.fsm.history = history.History(copy.fsm.history.index)
    (idle,) = await copy.waiting([copy.reader(where=has_key(99))])
    stalled, (readers,) = [], copy.changes._readers.values()
    tracemalloc.start()
    try:
        for _ in range(20):
            stalled.append(copy.reader())
            copy.call(Files.put, 1, bytes(size))
            copy.call(Files.put, 2, bytes(size))
            await anext(stalled[-1])
            await until(lambda: readers._index == copy.fsm.history.index, "the idle one has passed")
        assert tracemalloc.get_traced_memory()[0] < 8 * size
    finally:
        tracemalloc.stop()
    assert (await anext(stalled[0])).command is None
    copy.call(Files.put, 99)
    assert (await idle).command == "put"


async def test_a_backlog_lets_other_tasks_run_and_is_caught_up_under_any_load(copy):
    def is_last(_, arguments):
        steps[-1] += 1
        return arguments["key"] == 1

    steps, reader = [0], copy.reader(where=is_last)
    for _ in range(300):
        copy.call(Files.put, 0)
    task = asyncio.ensure_future(anext(reader))
    while not copy.count_waiting():
        assert len(steps) < 15
        steps.append(0)
        for _ in range(100):
            copy.call(Files.put, 0)
        await asyncio.sleep(0)
    assert max(steps) < 200
    copy.call(Files.put, 1)
    assert (await task).index == copy.fsm.history.index


async def test_the_error_of_one_filter_ends_only_its_reader_and_that_of_the_copy_all(copy):
    readers = [copy.reader(where=lambda _, arguments: 1 / arguments["key"])]
    readers += [copy.reader(where=has_key(key)) for key in (0, 1, 2)]
    failing, served, *others = await copy.waiting(readers)
    copy.call(Files.put, 0)
    with pytest.raises(ZeroDivisionError):
        await failing
    assert (await served).command == "put"
    copy.fsm.waiters.wake(ShutdownError("the copy has failed"))
    for task in others:
        with pytest.raises(ShutdownError):
            await task


async def test_a_filter_that_must_be_awaited_is_refused(copy):
    async def never(*_):
        return False

    (task,) = await copy.waiting([copy.reader(where=never)])
    copy.call(Files.put, 0)
    with pytest.raises(TypeError, match="plain def"):
        await task


@pytest.mark.parametrize("seed", some_quick(range(5), every=5))
@pytest.mark.parametrize("has_thread", [False, True])
async def test_each_reader_gets_what_it_wants_once_and_in_order(copy, seed, has_thread):
    rng, first, written = random.Random(seed), copy.fsm.history.index, []

    async def follow(key):
        options = {
            "progress": rng.choice((None, 0.001)),
            "where": lambda _, one: one["key"] in keys,
        }
        keys, found, index = (key, 9), [], first
        while True:
            async with aclosing(copy.changes.after(index, **options)) as reader:
                async for change in reader:
                    assert change.index >= index
                    index = change.index
                    if change.arguments.get("key") == 9:
                        return found
                    found += [] if change.command == "" else [index]
                    if rng.random() < 0.1:
                        break  # it reconnects
                    for _ in range(rng.choice((0, 0, 3))):
                        await asyncio.sleep(0)

    def write(keys):
        for key in keys:
            copy.members.apply(copy.fsm.encode(Files.put, (key,), {})[1])
            written.append((key, copy.fsm.history.index))
        copy.fsm.end_batch()

    tasks = [asyncio.create_task(follow(key % 4)) for key in range(8)]
    for _ in range(20):
        keys = rng.choices(range(-1, 3), k=rng.choice((1, 1, 2, 80)))
        await (asyncio.to_thread(write, keys) if has_thread else asyncio.sleep(0, write(keys)))
    write([9])
    for key, found in enumerate(await asyncio.gather(*tasks)):
        assert found == [index for one, index in written if one == key % 4]
