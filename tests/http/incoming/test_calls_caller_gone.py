"""A call whose caller has gone ends, so that a command which still waits is never sent."""

import asyncio

from harness.servers.call_streams import listening
from harness.waiting import until
from rafthttp.http import ForwardResponse
from rafthttp.member.forwarding.admission import CommandAdmission

SIZE = 1 << 20


async def test_a_waiting_command_is_dropped_when_its_stream_closes():
    admission, sent = CommandAdmission(60), []

    async def send(body, _seconds):
        sent.append(body)
        await pair.released.wait()
        return ForwardResponse(200, body)

    async with listening() as pair:
        pair.leader.forward = lambda request: admission.run(SIZE, send, request.body, 60)
        queue = admission.queue_for(SIZE)
        under_way = asyncio.gather(pair.call(b"a"), pair.call(b"b"))
        await until(lambda: len(sent) == 2)
        gone = pair.call(b"gone")
        await until(lambda: queue.waiting_bytes)
        gone.cancel()
        await until(lambda: not queue.waiting_bytes)
        pair.released.set()
        await under_way
        assert sorted(sent) == [b"a", b"b"]
