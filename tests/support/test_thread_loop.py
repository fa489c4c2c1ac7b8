"""The threads on which a client's loop makes its blocking calls."""

import asyncio
import threading

from rafthttp.support import thread_loop


def test_a_burst_of_calls_that_hang_gets_a_bounded_number_of_threads():
    may_return = threading.Event()

    def look_up():
        may_return.wait()
        return threading.current_thread()

    async def burst():
        calls = [loop.run_in_executor(None, look_up) for _ in range(100)]
        may_return.set()
        return set(await asyncio.gather(*calls))

    loop = thread_loop.new_thread_loop(is_isolated=True)
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        threads = runner.run(burst())
    assert len(threads) <= 32
    assert not any(thread.is_alive() for thread in threads)
