"""Under `raft_in_memory`, each way to test gets a working, empty node after each other way."""

import os
import random
import shutil
import subprocess
import sys
from itertools import pairwise, product
from pathlib import Path

import pytest

from harness.processes.program import Program

BLOCKING = [
    "starlette_with",
    "starlette_bare",
    "starlette_left_open",
    "with_node",
    "with_node_left_open",
    "blocking_client",
    "flask_client",
    "loop_closed_early",
]
ASYNCHRONOUS = ["transport", "async_with_node", "left_running"]
SCOPES = ["function", "class", "module", "package", "session"]

HEAD = """
import asyncio
import pytest
import ways

pytestmark = pytest.mark.usefixtures("raft_in_memory", "expects_work")

@pytest.fixture
def expects_work():
    ways.expect_work()

@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"

@pytest.fixture(scope="module")
async def keeps_the_loop_of_anyio(anyio_backend):
    yield

class TestAll:
"""


def with_all_pairs(ways):
    """Return the shortest sequence in which each way follows each way: an Euler tour."""
    unused = {way: list(ways) for way in ways}
    path = [ways[0]]
    tour = []
    while path:
        if unused[path[-1]]:
            path.append(unused[path[-1]].pop())
        else:
            tour.append(path.pop())
    assert set(pairwise(tour)) == set(product(ways, ways))
    return tour


def source_of(number, use, loop, *, fails):
    call = f"ways.{use}(ways.{'fail' if fails else 'go_on'})"
    name = f"test_{number}_{use}_{loop}"
    lines = ["@pytest.mark.xfail(raises=ways.MidwayError, strict=True)"] if fails else []
    if loop == "none":
        lines += [f"def {name}(self):", f"    {call}"]
    elif loop == "run":
        lines += [f"def {name}(self):", f"    asyncio.run({call})"]
    elif loop == "anyio":
        lines += ["@pytest.mark.anyio", f"async def {name}(self, keeps_the_loop_of_anyio):"]
        lines += [f"    await {call}"]
    else:
        lines += [] if loop == "auto" else [f"@pytest.mark.asyncio(loop_scope={loop!r})"]
        lines += [f"async def {name}(self):", f"    await {call}"]
    return "".join(f"    {line}\n" for line in lines)


def check_all_pairs(directory, ways, *options):
    rng = random.Random(0)
    tests = [(use, loop, rng.random() < 0.3) for use, loop in with_all_pairs(ways)]
    sources = [
        source_of(number, use, loop, fails=fails) for number, (use, loop, fails) in enumerate(tests)
    ]
    (directory / "suite").mkdir()
    (directory / "suite/__init__.py").touch()
    (directory / "suite/test_ways.py").write_text(HEAD + "\n".join(sources))
    (directory / "conftest.py").write_text('pytest_plugins = ["rafthttp.testing.fixtures"]')
    shutil.copy(Path(__file__).parent / "suites/ways.py", directory)
    variables = {
        **{name: text for name, text in os.environ.items() if not name.startswith("PYTEST_")},
        **({"WITH_DJANGO": "1"} if ("django_client", "none") in ways else {}),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "RAFTHTTP_DATA_DIR": "live",
    }
    done = Program.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-qx",
            "--tb=short",
            "-p",
            "anyio.pytest_plugin",
            *options,
        ],
        cwd=directory,
        env=variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=800,
        check=False,
    )
    failed = sum(fails for _, _, fails in tests)
    assert done.returncode == 0, done.stdout
    assert f"{len(tests) - failed} passed, {failed} xfailed" in done.stdout
    assert not (directory / "live").exists()


def plugin_options(mode):
    scope = "asyncio_default_test_loop_scope=session"
    return ["-p", "pytest_asyncio.plugin", f"--asyncio-mode={mode}", "-o", scope]


@pytest.mark.wide
def test_each_way_works_after_each_other_way(tmp_path):
    ways = [
        *product([*BLOCKING, "django_client"], ["none"]),
        *product(["transport"], ["anyio", *SCOPES]),
        ("async_with_node", "function"),
        ("left_running", "session"),
    ]
    check_all_pairs(tmp_path, ways, *plugin_options("strict"))


@pytest.mark.wide
def test_the_ways_follow_each_other_in_the_auto_mode_of_pytest_asyncio(tmp_path):
    ways = [
        *product(["starlette_with", "with_node"], ["none"]),
        *product(ASYNCHRONOUS, ["auto"]),
        ("transport", "function"),
    ]
    check_all_pairs(tmp_path, ways, *plugin_options("auto"))


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("mode", "blocking", "loops"),
    [
        ("strict", BLOCKING, ["run", "anyio", *SCOPES]),
        ("auto", [*BLOCKING, "django_client"], ["auto", *SCOPES[:-1]]),
    ],
    ids=["strict", "auto"],
)
def test_each_way_works_on_each_kind_of_loop_after_each_other(tmp_path, mode, blocking, loops):
    ways = [*product(blocking, ["none"]), *product(ASYNCHRONOUS, loops)]
    check_all_pairs(tmp_path, ways, *plugin_options(mode))
