"""Every name of the first release imports, warns, and takes the calls that it took."""

import inspect
import json
import re
import sys
import warnings
from importlib import import_module

import pytest

import rafthttp
from harness.processes.program import Program
from harness.releases.library import FIRST, ROOT, build
from harness.releases.name_surface import facts_of, lacking
from rafthttp import public_names
from rafthttp.compat.names import _IN_THE_REPOSITORY, _MODULES

pytestmark = pytest.mark.filterwarnings("ignore:.* is deprecated:DeprecationWarning")

NOT_FOR_USERS = {
    # The parts of a transport called these on each other.
    "on_inbound_closed",
    "on_peer_named",
    "on_accepted",
    # `async with` passes the arguments by position.
    "Listener.__aexit__",
    # Only `Raft.start` made a working server.
    "Raft",
}


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    """The facts of the first release."""
    first = build(FIRST)
    environment = first.environment(tmp_path_factory.mktemp("home"))
    return json.loads(first.run(environment, "harness.releases.name_surface"))


def names_in(facts):
    return [fact for fact in facts if fact.isidentifier()]


def warnings_of(statement):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        exec(compile(statement, "program.py", "exec"), {"__name__": "program"})
    assert {(one.category, one.filename) for one in caught} <= {(DeprecationWarning, "program.py")}
    return {str(one.message) for one in caught}


@pytest.mark.slow
def test_each_removed_name_warns_at_the_users_line_and_its_advice_works(old):
    assert len(names_in(old)) == 130
    for name in names_in(old):
        texts = warnings_of(f"from rafthttp import {name}")
        assert len(texts) == (name not in rafthttp.__all__), name
        assert warnings_of(f"import rafthttp; rafthttp.{name}") == texts
        if texts and name != "Autopilot":
            (advice,) = re.findall("write `(.*?)`", *texts)
            assert not warnings_of(advice)


def test_todays_names_do_not_warn():
    assert not warnings_of("from rafthttp import *")


@pytest.mark.slow
def test_each_difference_to_the_first_release_is_handed_over(old):
    today = dict(facts_of({name: getattr(rafthttp, name) for name in names_in(old)}))
    differing = {re.match(r"(?:gone: )?([\w.]+)", one)[1] for one in lacking(old, today)}
    unexplained = {one for one in differing if not {one, one.split(".")[-1]} & NOT_FOR_USERS}
    # Tests of this directory call these. A subclass inherits them.
    unexplained -= {*public_names._OLD_ATTRIBUTES, "SessionFSM.apply_batch"}
    assert {"Node", "Config", "Raft.start", "recover_cluster"} <= unexplained
    for name in unexplained:
        parameters = old[name]
        is_class = name not in public_names._OLD_CALLS
        function, is_old = public_names._OLD_CALLS[f"{name}.__init__" if is_class else name]
        if is_class or name == "Raft.start":
            parameters = [("self", "POSITIONAL_OR_KEYWORD", True), *parameters]
        adapter = inspect.signature(public_names._compat(function))
        keywords = {one: "" for one, _, _ in parameters if one != "self"}
        own = ("",) * (len(parameters) - len(keywords))
        assert is_old(own, keywords), name
        passed_on = adapter.bind(None, *own, **keywords).kwargs.keys() - adapter.parameters.keys()
        assert passed_on - {"early_campaign"} <= {one for one, _, _ in today[name]}, name
        if name != "Config":  # it takes `*args`
            in_order = [one for one, kind, _ in parameters if kind != "KEYWORD_ONLY"][len(own) :]
            assert list(adapter.parameters)[1 + len(own) :][: len(in_order)] == in_order, name


@pytest.mark.slow
@pytest.mark.varying
def test_what_the_first_manual_imports_works_or_says_where_it_went():
    files = build(FIRST).source.parent
    text = "".join(one.read_text() for one in (*files.rglob("*.md"), *files.glob("examples/*.py")))
    gone = set()
    for statement in set(
        re.findall(r"^from rafthttp\S* import (?:\([^)]*\)|.*)", text, re.MULTILINE)
    ):
        try:
            warnings_of(statement)
        except ImportError as error:
            gone.add(re.search("is now in `(.*?)`", str(error))[1])
    assert gone == {"harness/simulator", "harness/server_simulator", "harness/chaos"}


def test_the_places_of_the_simulators_exist():
    for module in (*_IN_THE_REPOSITORY, "fuzzing"):
        with pytest.raises(ImportError) as raised:
            _ = import_module(f"rafthttp.testing.{module}").anything
        assert (ROOT / re.search("is now in `(.*?)`", str(raised.value))[1]).exists()


def test_each_old_module_has_its_names():
    for module, names in _MODULES.items():
        for name in names.split():
            assert len(warnings_of(f"from {module} import {name}")) == 1


def test_what_never_existed_is_still_missing():
    with pytest.raises(ModuleNotFoundError, match=r"rafthttp\.nonsense"):
        import_module("rafthttp.nonsense")
    with pytest.raises(ImportError, match="cannot import name 'Raft'"):
        warnings_of("from rafthttp.http import Raft")


@pytest.mark.slow
def test_a_program_of_today_does_not_load_the_package():
    program = """
import asyncio, sys
from rafthttp import *
from rafthttp import http, raft, testing
from rafthttp.member import parts as runner

class Empty(FSM):
    def apply(self, log): pass
    def restore(self, source): pass

async def main():
    async with Node(Empty(), config=Config(heartbeat_timeout=0.5)) as node:
        await node.apply(b"")
    async with testing.Cluster(Empty, 1):
        pass

asyncio.run(main())
assert "rafthttp.compat" not in sys.modules
"""
    Program.run([sys.executable, "-W", "error", "-c", program], check=True, timeout=60)
