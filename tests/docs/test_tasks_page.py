"""The page of background tasks names the tasks that the code starts, and what really follows."""

import ast
import asyncio
import re
from importlib.util import find_spec

import pytest
from fastapi import FastAPI

from harness.pages.markdown import ROOT
from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import until
from rafthttp import AsyncClient, Node, StateMachine, command

PAGE = (ROOT / "docs/internals/tasks.md").read_text()


class Counter(StateMachine):
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1


def rows(heading):
    """Return when each task of a list runs, and what follows an error."""
    section = PAGE.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    found = re.findall(r"^- `(.+?)` \(.+?\), (.+): (.+)$", section, re.MULTILINE)
    return {name: (runs, effect) for name, runs, effect in found}


def started_in(module):
    """Yield the name of each supervised task of a module, and what follows an error."""
    constants = {
        line.target.id: line.value
        for line in module.body
        if isinstance(line, ast.AnnAssign) and isinstance(line.target, ast.Name)
    }
    effects = {"keep": "restart, probes", "depend_on": "probes", "start": "log"}
    for call in ast.walk(module):
        if not isinstance(call, ast.Call) or len(call.args) != 2:
            continue
        if method := re.search(r"tasks\.(keep|depend_on|start)$", ast.unparse(call.func)):
            name = constants.get(ast.unparse(call.args[0]), call.args[0])
            parts = name.values if isinstance(name, ast.JoinedStr) else [name]
            text = "".join(
                part.value if isinstance(part, ast.Constant) else "NAME" for part in parts
            )
            # The probes know only the supervisor of the node, and jobs and tasks have their own.
            is_probed = not call.keywords and "shared.tasks.keep" not in ast.unparse(call.func)
            is_probed &= text != "runs tasks"
            yield text, effects[method[1]] if is_probed else "restart"


@pytest.mark.wide
def test_the_page_lists_exactly_the_tasks_that_the_code_gives_to_a_supervisor():
    of_node, of_client = {}, {}
    for path in (ROOT / "src/rafthttp").rglob("*.py"):
        if "tasks." in (source := path.read_text()):
            started = dict(started_in(ast.parse(source)))
            is_of_client = bool({"client", "contrib"} & set(path.parts[-3:])) or any(
                map(path.match, ("locks/remote_claims.py", "features/*/client.py"))
            )
            if not is_of_client:
                of_node |= started
            if is_of_client or any(map(path.match, ("locks/keeper.py", "queues/listeners.py"))):
                of_client |= started
    listed = rows("Tasks of a node")
    assert {name: effect for name, (_, effect) in listed.items()} == of_node
    assert set(rows("Tasks of a client")) == set(of_client)
    assert "follows the leader" in of_node


def test_the_owners_on_the_page_exist():
    owners = set(re.findall(r"`((?:node|http|state|raft|cli|client|features)\.[a-z_.]+)`", PAGE))
    assert len(owners) > 20
    assert [owner for owner in owners if find_spec(f"rafthttp.{owner}") is None] == []


async def test_a_node_runs_the_listed_tasks_and_no_others():
    listed = rows("Tasks of a node")
    always = {name for name, row in listed.items() if row[0] in ("always", "with a `StateMachine`")}
    async with Node(Counter) as node:
        await node.call(Counter.add)
        supervised = node._runner.running.tasks.tasks
        assert always <= {task.get_name() for task in supervised} <= set(listed)
        test = asyncio.current_task()

        def unsupervised():
            others = asyncio.all_tasks() - {test, *node._runner.running.tasks.tasks}
            return {getattr(task.get_coro(), "__qualname__", "compiled") for task in others}

        lasting = {"Lifetime._run", "Acceptor.run", "Snapshots._run"}
        await until(lambda: unsupervised() == lasting, "only the listed tasks are left")


async def test_a_client_runs_the_listed_tasks():
    async def names(sender):
        return {task.get_name() for task in sender.tasks.tasks}

    listener = loopback_listener()
    node = Node(Counter, address=address_of(listener))
    async with served(node.mount(FastAPI()), listener), AsyncClient([node.address]) as client:
        await client.call(Counter.add)
        running = await client.internals.get_background().run_on_loop(names)
    lasting = ("always", "once it uses HTTP")
    assert running == {name for name, row in rows("Tasks of a client").items() if row[0] in lasting}
    assert running
