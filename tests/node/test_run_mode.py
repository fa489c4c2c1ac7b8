"""A way to run a member passes a `RunMode`, and assigns to no field of the node's parts."""

import ast
import asyncio
import re
from dataclasses import replace
from pathlib import Path

import pytest

import rafthttp
from harness.pages import block
from harness.servers.typed_nodes import Empty
from harness.waiting import until
from rafthttp import Node
from rafthttp.host.role import Decision, ProcessRole
from rafthttp.node.run_mode import RunMode

PACKAGE = Path(rafthttp.__file__).parent
RUNNING_PACKAGES = ("host", "node", "cli", "testing/hosts")
"""These have the ways to run a member. Elsewhere, a `runner` or a `host` may be another thing."""
PART = re.compile(r"\b_?(runner|host|Host|fsm|machine|given|typed)\b")
"""The usual names of the runner, the host and the state machine, and of what leads to them."""
PART_OF_PROCESS = re.compile(r"\b_?process\.(runner|host|given|typed)\b")


def find_assignments(source, owner_pattern):
    """Return each statement that sets a field of an object whose expression fits the pattern."""
    found = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load):
            owner = node.value
        elif isinstance(node, ast.Call):  # `setattr(owner, …)` and `callback(setattr, owner, …)`
            words = [node.func, *node.args[:2]]
            names = [getattr(word, "id", None) for word in words[:-1]]
            if "setattr" not in names:
                continue
            owner = words[names.index("setattr") + 1]
        else:
            continue
        if owner_pattern.search(ast.unparse(owner)):
            found.append(ast.unparse(node))
    return found


@pytest.mark.parametrize(
    ("statement", "is_found"),
    [
        ("node.process.runner.has_wsgi = True", True),
        ("self._host.default_dir.count += 1", True),
        ("first, self._fsm.waits_for_use = 1, 2", True),
        ("stack.callback(setattr, runner, 'has_wsgi', False)", True),
        ("setattr(Host, 'is_member_process', True)", True),
        ("self._runner = runner", False),
        ("runner.note_client()", False),
    ],
)
def test_the_search_finds_assignments_to_fields_of_the_parts(statement, is_found):
    assert bool(find_assignments(statement, PART)) is is_found


@pytest.mark.wide
def test_no_way_to_run_a_member_assigns_to_a_field_of_the_runner_host_or_state_machine():
    found = []
    for path in sorted(PACKAGE.rglob("*.py")):
        name = path.relative_to(PACKAGE).as_posix()
        source = path.read_text("utf-8")
        runs_members = name.startswith(tuple(f"{package}/" for package in RUNNING_PACKAGES))
        pattern = PART if runs_members else PART_OF_PROCESS
        # Parsing takes most of the time, so leave out the files without a line that may assign.
        lines = (line for line in source.splitlines() if "= " in line or "setattr" in line)
        if any(map(pattern.search, lines)):
            found += [f"{name}: {target}" for target in find_assignments(source, pattern)]
    assert found == [], "add a field to RunMode, or a method to the owner of this field"


def test_a_mode_and_its_role_end_with_their_block():
    process = Node(Empty).process
    outer = RunMode(role=Decision(ProcessRole.MEMBER, "the test says so"), hands_over=False)
    with process.running_as(outer):
        with process.running_as(RunMode(caller_starts_jobs=True)):
            assert process.runner.mode.caller_starts_jobs
        assert (process.runner.mode, process.role) == (outer, ProcessRole.MEMBER)
    assert (process.runner.mode.hands_over, process.role) == (True, ProcessRole.CLIENT)


async def test_the_settings_of_a_mode_do_not_reach_the_next_start():
    node = Node(Empty, id="own")
    runner = node.process.runner
    settings = replace(runner.arguments.settings, id="pinned")
    with node.process.running_as(RunMode(settings=settings)):
        async with node:
            assert runner.settings.id == "pinned"
    async with node:
        assert runner.settings.id == "own"


def test_the_late_end_of_an_earlier_tests_block_leaves_the_present_mode():
    process = Node(Empty).process
    left_open = process.running_as(RunMode(caller_starts_jobs=True))
    left_open.__enter__()
    process.between_tests.end()
    assert not process.runner.mode.caller_starts_jobs
    with process.running_as(RunMode(hands_over=False)):
        left_open.__exit__(None, None, None)  # as when Python collects an abandoned lifespan
        assert not process.runner.mode.hands_over


@pytest.mark.slow
async def test_the_recipe_starts_the_jobs_after_its_own_start_up(tmp_path):
    recipe = {}
    exec(block("docs/internals/recipes.md", "run_in_kiosk"), recipe)
    node = Node(Empty, data_dir=tmp_path)
    events = []

    @node.job
    async def work(lock):
        events.append("job")
        await asyncio.Event().wait()

    async def open_kiosk():
        async with node.lock("door"):  # by now, a job that was started would have its lock, too
            events.append(node.process.role)

    async with recipe["run_in_kiosk"](node, open_kiosk):
        await until(lambda: "job" in events)
    assert events == [ProcessRole.MEMBER, "job"]
