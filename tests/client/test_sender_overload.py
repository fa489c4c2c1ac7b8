"""A client sends only a window of large commands, and small ones pass those that wait."""

import asyncio
import time

from harness.waiting import until
from rafthttp import StateMachine, command
from rafthttp.client.invocation import Invocation
from rafthttp.client.sender import Sender
from rafthttp.client.settings import ClientSettings


class Store(StateMachine):
    @command
    def put(self, value: bytes) -> None:
        pass


async def test_large_commands_wait_unsent_while_a_small_one_passes(tmp_path):
    (key_file := tmp_path / "key").write_text("0123456789abcdef" * 4)
    key_file.chmod(0o600)
    sender = Sender(ClientSettings.of(["127.0.0.1:21799"], key_file, None, "/raft", None, 60.0))
    sent, answered = [], asyncio.Event()

    async def request(_address, request, _seconds):
        sent.append(len(request.arguments))
        await answered.wait()
        return b"done"

    def put(size):
        call = Invocation(Store.put, (bytes(size),), {}, "key")
        return sender.send_call(call, time.monotonic() + 60)

    sender._request = request
    try:
        calls = asyncio.gather(*(put(1 << 20) for _ in range(5)), put(1))
        await until(lambda: any(size < 100 for size in sent))
        assert len(sent) == 3
        answered.set()
        assert await calls == [b"done"] * 6
    finally:
        await sender.close()
