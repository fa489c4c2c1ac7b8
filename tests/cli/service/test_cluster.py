"""How `rafthttp cluster` stops its processes. tests/process/operators runs the whole command."""

import asyncio
import signal
from types import SimpleNamespace

import pytest

from rafthttp.cli.service.cluster import _stop


@pytest.mark.slow
def test_processes_that_end_during_the_stop_keep_their_exit_codes_and_log_nothing(caplog):
    """With their ports in use, the other members end just when the first one's end stops them."""

    async def start_and_stop():
        start = asyncio.create_subprocess_exec  # noqa: TID251 - as the command does; they end at once
        processes = [await start("false") for _ in range(3)]
        await _stop([SimpleNamespace(process=process) for process in processes])
        return [process.returncode for process in processes]

    exit_codes = {code for _ in range(100) for code in asyncio.run(start_and_stop())}
    assert exit_codes <= {1, -signal.SIGTERM}
    assert caplog.messages == []
