"""The daemon of the manual, on `http.server`: alone, and as three processes."""

import asyncio
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx
import pytest

from harness.pages import Reader, block, follow, inline
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.http import Administrator, dial_tcp, read_secrets

PAGE = "docs/processes/daemon.md"
DAEMON = block(PAGE, "class Store")


@pytest.mark.wide
def test_the_daemon_can_have_a_port_of_its_own():
    own_port = block(PAGE, "listen=") + '    print(client.call(Store.get, "key"))\n'
    with Reader() as reader:
        reader.save("own_port.py", DAEMON.partition("@node.job")[0] + own_port)
        reader.run("$ python own_port.py\nvalue\n")


def run_alone(reader):
    reader.enter(inline(PAGE, "python daemon.py"))
    reader.servers[0].wait_for(reader.local("primary: 127.0.0.1:8001"))
    reader.run(block(PAGE, "curl").replace("8002", "8001"))
    assert reader.servers[0].shut_down() == 0


async def find_leader(address, secret_file):
    async with Administrator(read_secrets(secret_file), dial_tcp()) as administrator:
        return (await administrator.overview(address, TIMEOUT_SECONDS))["leader"]


def wait_for_primary(daemons):
    """Wait until all these daemons have last printed the same one of them, and return it."""

    def find_primary():
        outputs = [daemon.output() for daemon in daemons.values()]
        named = {output.rpartition("primary: ")[2].partition("\n")[0] for output in outputs}
        return len(named) == 1 and named <= daemons.keys() and named.pop()

    return wait_until(find_primary, "one primary")


@pytest.mark.wide
def test_one_daemon_runs_alone_and_three_keep_every_write_through_a_kill_of_their_leader():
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

    def start(address):
        reader.run(commands[address])
        return reader.servers[-1]

    with follow(PAGE) as reader, httpx.Client(timeout=TIMEOUT_SECONDS) as http:
        reader.save("daemon.py", DAEMON)
        run_alone(reader)

        reader.run(export)
        addresses = reader.local(export).partition("=")[2].split(",")
        commands = dict(zip(addresses, starts, strict=True))
        daemons = {address: start(address) for address in addresses}
        wait_for_primary(daemons)
        reader.run(block(PAGE, "curl"))

        secret_file = reader.home / ".local/state/raft-http/secret"
        reader.healthy(3, str(secret_file), addresses[0])
        with ThreadPoolExecutor(3) as threads:
            writers = threads.map(keep_writing, addresses)
            try:
                wait_for_writes()
                leader = asyncio.run(find_leader(addresses[0], secret_file))
                daemons[leader].close()
                wait_for_writes()
            finally:
                has_enough.set()
            list(writers)  # raises their errors
        del daemons[leader]
        wait_for_primary(daemons)

        daemons[leader] = start(leader)
        reader.ready(*addresses)
        for address in addresses:
            values = [http.get(f"http://{address}/{key}").text for key in acknowledged]
            assert values == acknowledged

        assert daemons.pop(wait_for_primary(daemons)).shut_down() == 0
        wait_for_primary(daemons)
