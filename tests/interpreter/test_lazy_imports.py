"""No lazy import loads a file in a running member.

A new interpreter starts a member. The tests compare its modules with the statements in the source.
"""

import ast
import json
import sys
from collections.abc import Collection, Iterator
from pathlib import Path
from types import ModuleType

import pytest

import rafthttp
from harness.processes.program import Program
from rafthttp.interpreter.lazy_imports import load_lazy_imports

pytestmark = pytest.mark.slow

PACKAGE = Path(rafthttp.__file__).parent
PATHS = {
    ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts).removesuffix(".__init__"): path
    for path in PACKAGE.rglob("*.py")
}
PROGRAMS = ("rafthttp.cli.", "rafthttp.testing.")
"""Their lazy imports choose what a process runs: a command, or a web server."""

NODE = """
import asyncio, json, sys
import rafthttp.admin, rafthttp.cache

async def list_modules():
    async with rafthttp.Node(data_dir=sys.argv[1]):
        return list(sys.modules)

plain = asyncio.run(list_modules())
import aiohttp.web, starlette.applications, uvicorn, rafthttp.contrib.django
print(json.dumps([plain, asyncio.run(list_modules())]))
"""
RAFT = """
import asyncio, json, sys
import rafthttp.http
from rafthttp import FSM, Config
from rafthttp.raft.raft import Raft
from rafthttp.raft.storage.memory import MemoryStore
from rafthttp.raft.transport.inmem import InmemTransport
from rafthttp.raft.transport.memory import InmemNetwork

class Nothing(FSM):
    apply = snapshot = restore = print

async def main():
    transport = InmemTransport(InmemNetwork(), "n1:1")
    raft = await Raft.start(Config("n1"), Nothing(), MemoryStore(), None, transport)
    print(json.dumps(list(sys.modules)))
    await raft.shutdown()

asyncio.run(main())
"""
FROZEN = """
import importlib, sys
from freezegun import freeze_time

for name in sys.argv[1:]:
    importlib.import_module(name)
with freeze_time("2020-01-01"):
    print("true")
"""


def run(program: str, *arguments: str | Path):
    return json.loads(Program.check_output([sys.executable, "-c", program, *map(str, arguments)]))


def find_unloaded(importer: str, loaded: Collection[str]) -> Iterator[str]:
    """Yield the modules that the lazy imports of a module would load."""
    source = PATHS[importer].read_bytes()
    for node in ast.walk(ast.parse(source)) if b"lazy " in source else ():
        if isinstance(node, ast.Import) and node.is_lazy:
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.is_lazy:
            inner = [f"{node.module}.{alias.name}" for alias in node.names]
            names = [node.module, *(name for name in inner if name in PATHS)]
        else:
            continue
        yield from (name for name in names if name not in loaded)


def test_a_node_has_loaded_all_that_lazy_imports_name_and_the_code_for_old_data(tmp_path):
    plain, with_libraries = map(set, run(NODE, tmp_path))
    importers = [name for name in PATHS if not f"{name}.".startswith(PROGRAMS)]
    assert [(one, name) for one in importers for name in find_unloaded(one, with_libraries)] == []

    assert not plain & {"aiohttp", "django", "starlette", "uvicorn"}
    adapters = ("rafthttp.admin.", "rafthttp.http.servers.", "rafthttp.http.uvicorn_support.")
    late = {name for one in plain.intersection(importers) for name in find_unloaded(one, plain)}
    assert [name for name in late if not name.startswith((*adapters, "starlette."))] == []

    legacy = {name for name in PATHS if name.startswith("rafthttp.legacy")}
    assert legacy - plain == {"rafthttp.legacy.migrate"}  # a command, which runs no member


def test_a_bare_raft_has_loaded_the_names_of_its_two_packages_and_no_node():
    loaded = set(run(RAFT))
    importers = loaded.intersection(PATHS) - {"rafthttp"}
    assert {name for one in importers for name in find_unloaded(one, loaded)} == {
        "rafthttp.http.servers.aiohttp",
        "rafthttp.http.uvicorn_support.choose",
    }
    assert "rafthttp.node" not in loaded


def test_a_missing_extra_fails_at_its_use_and_keeps_no_other_name_from_loading(monkeypatch):
    module = ModuleType("with_an_extra")
    exec("lazy import no_such_extra\nlazy import json", vars(module))
    monkeypatch.setitem(sys.modules, module.__name__, module)
    load_lazy_imports(module.__name__)
    assert vars(module)["json"] is json
    with pytest.raises(ImportError, match="no_such_extra"):
        _ = module.no_such_extra


def test_freezegun_can_read_every_lazy_name_in_a_program_without_settings_of_django():
    importers = [name for name, path in PATHS.items() if b"\nlazy " in path.read_bytes()]
    assert run(FROZEN, "rafthttp.contrib.celery", *importers)
