"""The daemon of the manual, on `http.server`: alone, and as three processes."""

import asyncio
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx
import pytest

from harness.pages import Terminal, block, run_python
from harness.servers.ports import free_ports
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.http import Administrator, dial_tcp, read_secrets
from rafthttp.http.security.secret_files import shared_secret_file

PAGE = "docs/how-to/building/write-a-daemon.md"
DAEMON = block(PAGE, "class Store")


@pytest.mark.slow
async def test_the_daemon_can_have_a_port_of_its_own(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_DATA_DIR", str(tmp_path / "data"))
    own_port = block(PAGE, "listen=").replace("8100", str(free_ports(1)[0]))
    page = await run_python(DAEMON.partition("@node.job")[0] + own_port)
    with page.node.in_thread(), page.client:
        assert page.client.call(page.Store.get, "key") == "value"


async def find_leader(address):
    async with Administrator(read_secrets(shared_secret_file()), dial_tcp()) as administrator:
        return (await administrator.overview(address, TIMEOUT_SECONDS))["leader"]


def wait_for_primary(daemons):
    """Wait until all these daemons have last printed the same one of them, and return it."""

    def find_primary():
        outputs = [daemon.output() for daemon in daemons.values()]
        named = {output.rpartition("primary: ")[2].partition("\n")[0] for output in outputs}
        return len(named) == 1 and named <= daemons.keys() and named.pop()

    return wait_until(find_primary, "one primary")


@pytest.mark.wide
def test_three_daemons_keep_every_write_through_a_kill_of_their_leader(tmp_path):
    (tmp_path / "daemon.py").write_text(DAEMON)
    export, *starts = block(PAGE, "export RAFTHTTP_MEMBERS").splitlines()
    acknowledged = []
    has_enough = threading.Event()

    def keep_writing(address):
        for number in itertools.count():
            key = f"{address}-{number}"
            with suppress(httpx.TransportError):
                if http.put(f"http://{address}/{key}", content=key).status_code == 200:
                    acknowledged.append(key)
            if has_enough.is_set() or not daemons[address].running:
                return

    def wait_for_writes():
        count = len(acknowledged) + 30
        wait_until(lambda: len(acknowledged) >= count, "30 more writes")

    with Terminal(tmp_path) as terminal, httpx.Client(timeout=TIMEOUT_SECONDS) as http:
        terminal.run(export)
        addresses = terminal.local(export).partition("=")[2].split(",")
        commands = dict(zip(addresses, (line.removeprefix("$ ") for line in starts), strict=True))
        daemons = {address: terminal.start(command) for address, command in commands.items()}
        terminal.ready(*addresses)
        terminal.healthy(3, str(shared_secret_file()), addresses[0])
        wait_for_primary(daemons)
        terminal.run(block(PAGE, "curl"))

        with ThreadPoolExecutor(3) as threads:
            writers = threads.map(keep_writing, addresses)
            try:
                wait_for_writes()
                leader = asyncio.run(find_leader(addresses[0]))
                daemons[leader].close()
                wait_for_writes()
            finally:
                has_enough.set()
            list(writers)  # raises their errors
        del daemons[leader]
        wait_for_primary(daemons)

        daemons[leader] = terminal.start(commands[leader])
        terminal.ready(*addresses)
        for address in addresses:
            values = [http.get(f"http://{address}/{key}").text for key in acknowledged]
            assert values == acknowledged

        assert daemons.pop(wait_for_primary(daemons)).shut_down() == 0
        wait_for_primary(daemons)
