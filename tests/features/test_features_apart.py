"""The generic parts name no feature, except in its typed properties."""

import ast
import inspect
import itertools
import re

import pytest

from harness.pages import ROOT
from rafthttp import StateMachine, command
from rafthttp.features import FOLDERS
from rafthttp.features.cluster_state import ClusterState
from rafthttp.state.builtin.feature_state import FeatureState
from rafthttp.state.since import SINCE

SOURCE = ROOT / "src/rafthttp"
GENERIC = [
    *("state/replica/fsm.py", "state/builtin_client.py", "state/calls.py"),
    *("features/feature.py", "features/requests.py", "client/*.py", "member/operations/*.py"),
    *("host/protocol/questions.py", "host/copy/worker_parts.py", "host/copy/link*.py"),
    *("node/member_process/calls.py", "node/member_process/feed*.py"),
    *("member/assembly.py", "member/parts.py", "member/serving.py", "member/given_state.py"),
    *("member/monitoring/*.py", "node/web/metrics.py", "cli/commands/status.py"),
    *("admin/*.py", "admin/web/*"),
]

NAMES = {folder.rpartition(".")[2] for folder in FOLDERS}
WORDS = NAMES | {name.removesuffix("s") for name in NAMES} | {"claims", "namespaces", "turns"}

# These have the same words, and are no features.
OTHERS = re.compile(
    r"asyncio\.Lock|thread(ing\.|_)R?lock|functools import .*|@(lru_)?cache\b|cache: \"no-store\""
    r"|Cache-Control|no-cache|allocate_lock|async methods of a cache"
    r"|admission\.queue_for|AdmissionQueue|functools\.cache",
    re.IGNORECASE,
)
TYPED_PROPERTIES = {
    "client/client.py": {"cache", "lock", "locks", "lock_holder", "subscribe", "_find_patience"},
    "client/internals.py": {"send_to_cache"},
    "member/monitoring/overview.py": {"cache", "job", "jobs", "lock", "locks", "queues"},
}


def is_docstring(node):
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


class _Code(ast.NodeTransformer):
    """Removes docstrings, and with `typed` also the typed properties and their imports."""

    def __init__(self, typed):
        self._typed = typed

    def visit(self, node):
        target = getattr(node, "name", None) or getattr(getattr(node, "target", None), "id", None)
        is_typed = target in (*self._typed, "_PARTS") or (
            isinstance(node, ast.ImportFrom)
            and node.module.startswith(("rafthttp.features", "rafthttp.client.features"))
        )
        if is_docstring(node) or (self._typed and isinstance(node, ast.stmt) and is_typed):
            return ast.Pass()
        return self.generic_visit(node)


def named_in(text, suffix=".py", typed=()):
    """Return the words for features in the code of a file, also inside names and texts."""
    if suffix == ".py":
        text = ast.unparse(_Code(typed).visit(ast.parse(text)))
    words = re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", OTHERS.sub("", text))
    return WORDS & {word.lower() for word in words}


@pytest.mark.parametrize("pattern", GENERIC)
def test_a_generic_part_names_no_feature(pattern):
    paths = {path.relative_to(SOURCE).as_posix(): path for path in SOURCE.glob(pattern)}
    assert paths
    found = {
        name: named_in(path.read_text("utf-8"), path.suffix, TYPED_PROPERTIES.get(name, ()))
        for name, path in paths.items()
    }
    assert {name: words for name, words in found.items() if words} == {}


@pytest.mark.parametrize(
    ("code", "word"),
    [
        ("_CACHE_COMMANDS = ()", "cache"),
        ('name == "raft.change_cache"', "cache"),
        ("from rafthttp.features.locks.requests import Wait", "locks"),
        ("def f(status: JobStatus): ...", "job"),
    ],
)
def test_the_check_finds_a_name(code, word):
    assert named_in(code) == {word}


def test_a_typed_property_excuses_nothing_else_in_its_file():
    code = "class Client:\n def lock(self): return locks.block()\n def close(self): jobs.stop()"
    assert named_in(code, typed={"lock"}) == {"jobs"}


def shared_names(machine):
    """Return what two unrelated base classes define. One would silently replace the other."""
    bases = [one for one in machine.__mro__ if issubclass(one, StateMachine)]
    hooks = {*dir(FeatureState), *inspect.get_annotations(StateMachine), SINCE}
    names = {one: {*vars(one), *inspect.get_annotations(one)} - hooks for one in bases}
    return {
        name
        for first, second in itertools.combinations(bases, 2)
        if not issubclass(first, second)
        for name in names[first] & names[second]
        if not name.startswith("__")
    }


def test_no_two_features_share_a_field_a_command_or_a_method():
    class Tasks(FeatureState):
        queues: dict[str, list[int]]

        @command
        def expire(self, fence: int) -> None: ...

    class Both(Tasks, ClusterState, prefix="raft."): ...

    assert shared_names(ClusterState) == set()
    assert shared_names(Both) == {"queues", "expire"}
