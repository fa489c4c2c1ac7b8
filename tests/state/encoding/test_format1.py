"""One module loads the code for format 1, and only for data or programs in that format."""

import subprocess
import sys
from io import BytesIO
from pathlib import Path

import pytest

import rafthttp
from harness.typed_members import format_1_activation
from rafthttp import Log, StateMachine, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.raft.types import LogType
from rafthttp.state.replica import active_rules
from rafthttp.state.replica.fsm import TypedFSM

SOURCES = Path(rafthttp.__file__).parent

NEW_CLUSTER = """
import asyncio, sys
from dataclasses import dataclass
from pathlib import Path
from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import AsyncClient, CommandError, StateMachine, command

@dataclass
class Item:
    name: str

class Shop(StateMachine):
    items: list[Item]

    @command
    def add(self, item: Item) -> list[Item]:
        if not item.name:
            raise ValueError(object())  # only its text can be sent
        self.items.append(item)
        return self.items

class LargerShop(Shop):
    owner: str = ""

    @command
    def sell(self) -> None: ...

async def main():
    nodes = TypedNodes(Path(sys.argv[1]), Shop)
    try:
        node, other, _ = [await nodes.start(number, Shop) for number in range(3)]
        assert await node.call(Shop.add, {"name": "a"}) == [Item("a")]
        await other.call_once("key", Shop.add, Item("b"))
        try:
            await node.call(Shop.add, Item(""))
        except CommandError:
            print("refused")
        await node.raft.snapshot()
        key_file = nodes._settings[0]["RAFTHTTP_SECRET_FILE"]
        async with AsyncClient([other.address], key_file=key_file) as client:
            await client.call(Shop.add, Item("c"))
        for number in range(3):
            await nodes.stop(number)
        node, *_ = [await nodes.start(number, LargerShop) for number in range(3)]
        await until(lambda: node._typed.fsm.rules.is_active("sell"), "the release")
        print(len(await node.call(Shop.add, Item("d"))))
    finally:
        await nodes.close()

asyncio.run(main())
print([name for name in sys.modules if name.startswith("rafthttp.compat")])
"""

OLD_LOG = """
import sys
from concurrent.futures import ThreadPoolExecutor
from rafthttp import Log, StateMachine, command
from rafthttp.raft.types import LogType
from rafthttp.features.cluster_state import ClusterState
from rafthttp.state.replica.fsm import TypedFSM

class Counter(StateMachine):
    count: int

    @command
    def add(self) -> None: ...

def loaded():
    return {name for name in sys.modules if name.startswith("rafthttp.compat")}

log = Log(1, 1, LogType.COMMAND, bytes.fromhex(sys.argv[1]))
copies = [TypedFSM(Counter, ClusterState) for _ in range(4)]
assert not loaded()
with ThreadPoolExecutor(4) as threads:
    list(threads.map(lambda fsm: fsm.apply(log), copies))
assert all(fsm.rules.is_format_1 and fsm.rules.refusal is None for fsm in copies)
print(*loaded())
"""


class Counter(StateMachine):
    count: int

    @command
    def add(self) -> None: ...


def run(program, argument):
    """Return the lines that a program prints in a new interpreter, where a deprecation fails."""
    command = [sys.executable, "-W", "error::DeprecationWarning", "-c", program, argument]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=200)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_a_cluster_that_began_in_format_1_loads_it_before_a_client_needs_it(monkeypatch):
    old, restarted, loads = TypedFSM(Counter, ClusterState), TypedFSM(Counter, ClusterState), []
    old.apply(Log(1, 1, LogType.COMMAND, format_1_activation(Counter)))
    old.apply(Log(2, 1, LogType.COMMAND, old.activation()))
    old.snapshot().persist(saved := BytesIO())
    monkeypatch.setattr(active_rules, "format1", lambda: loads.append(True))
    restarted.restore(BytesIO(saved.getvalue()))
    assert restarted.rules.is_format_2
    assert loads


def test_exactly_one_module_outside_compat_names_the_package():
    found = {
        path.relative_to(SOURCES).as_posix()
        for path in SOURCES.rglob("*.py")
        if any(
            text in path.read_text("utf-8")
            for text in ("rafthttp.compat.format1", "compat import format1", '_compat("format1')
        )
    }
    assert {one for one in found if not one.startswith("compat/")} == {"state/encoding/format1.py"}


@pytest.mark.slow
def test_a_new_cluster_never_loads_it(tmp_path):
    assert run(NEW_CLUSTER, str(tmp_path)) == ["refused", "4", "[]"]


@pytest.mark.slow
def test_an_old_log_loads_all_of_it_on_any_thread_so_that_no_forked_process_imports():
    (line,) = run(OLD_LOG, format_1_activation(Counter).hex())
    package = "rafthttp.compat.format1"
    modules = {f"{package}.{one.stem}" for one in (SOURCES / "compat/format1").glob("[!_]*.py")}
    assert set(line.split()) == {"rafthttp.compat", package, *modules}
