"""pytest's summary names a wrong command however the tests are run, and no test fails by that."""

import os
import subprocess
import sys

import pytest

from harness.processes.program import Program

pytestmark = pytest.mark.wide

COURSE = """\
import time
from datetime import datetime
from uuid import UUID, uuid4

import sentry_sdk
from pydantic import BaseModel, Field

from rafthttp import Node, StateMachine, command

def audit(name):
    with open("audit.txt", "a") as file:
        file.write(name)

class Student(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    name: str

class Course(StateMachine):
    students: list[Student]
    times: list[datetime]

    @command
    def enrol(self, name: str) -> None:
        audit(name)
        self.students.append(Student(name=name))

    @command
    def begin_the_lesson_with_a_name_of_over_32_bytes(self) -> None:
        self.times.append(datetime.now())

    @command
    def end(self) -> float:
        return time.time()

    @command
    def never_tested(self) -> float:
        return time.time()

    @command
    @sentry_sdk.trace
    def admit(self, student: Student) -> None:
        sentry_sdk.add_breadcrumb(message="admit", timestamp=datetime.now())
        self.students.append(student)

node = Node(Course)
"""

TESTS = """
import cProfile, pathlib, sys
from datetime import datetime
from unittest import mock

import freezegun, pytest, time_machine
from course import Course, Student, node
from rafthttp import Client, Node

pytestmark = pytest.mark.usefixtures("raft_in_memory")

def test_a_command_runs_once(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Client(node) as client:
        client.call(Course.enrol, "ann")
        with mock.patch("course.audit") as audit:
            client.call(Course.enrol, "bob")
        client.call(Course.admit, Student(name="eve"))
    audit.assert_called_once_with("bob")
    assert pathlib.Path("audit.txt").read_text() == "ann"

def test_a_node_of_the_test_under_a_frozen_clock():
    with freezegun.freeze_time("2030-01-01"), Node(Course) as own, Client(own) as client:
        client.call(Course.begin_the_lesson_with_a_name_of_over_32_bytes)
        assert own.state.times == [datetime(2030, 1, 1)]

def test_a_plain_call_under_a_profiler():
    tracer = sys.gettrace()
    with time_machine.travel(5.0, tick=False), cProfile.Profile() as profile:
        assert Course().end() == 5.0
    assert "end" in [getattr(entry.code, "co_name", "") for entry in profile.getstats()]
    assert sys.gettrace() is tracer
"""

LINES = [
    (
        "course.py:25: the command Course.enrol uses uuid4() through the default_factory of"
        " Student.id, which differs from member to member. Instead, pass id= to Student, and use"
        " self.entry.index or UUID(int=self.entry.random.getrandbits(128), version=4), or pass the"
        " id as an argument"
    ),
    (
        "course.py:29: the command Course.begin_the_lesson_with_a_name_of_over_32_bytes uses"
        " datetime.now(), which differs from member to member. Instead, use self.entry.time"
    ),
    (
        "course.py:33: the command Course.end uses time.time(), which differs from member to"
        " member. Instead, use self.entry.time"
    ),
]

AS_PLUGIN = 'pytest_plugins = ["rafthttp.testing.fixtures"]'
IMPORTED = "from rafthttp.testing.fixtures import raft_in_memory"
XDIST = "pytest -p xdist.plugin -n 1"


@pytest.mark.parametrize(
    ("conftest", "command", "lines"),
    [
        (AS_PLUGIN, "pytest", LINES),
        (IMPORTED, "coverage run -m pytest --disable-warnings", LINES),
        (IMPORTED, XDIST, LINES),
        (AS_PLUGIN, f"{XDIST} -p no:warnings", LINES),
        (AS_PLUGIN, f"{XDIST} --disable-warnings", LINES),
        (AS_PLUGIN, f"{XDIST} --max-warnings 0", LINES),
        (AS_PLUGIN, "pytest -p no:terminal", []),
    ],
)
def test_the_summary_names_the_wrong_commands_that_ran(tmp_path, conftest, command, lines):
    (tmp_path / "conftest.py").write_text(conftest)
    (tmp_path / "course.py").write_text(COURSE)
    (tmp_path / "test_course.py").write_text(TESTS)
    variables = {
        name: text
        for name, text in os.environ.items()
        if not name.startswith(("PYTEST_", "COVERAGE_"))
    }
    done = Program.run(
        [sys.executable, "-m", *command.split(), "-W", "error"],
        cwd=tmp_path,
        env={**variables, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    named = [
        line[line.find("course.py") :] for line in done.stdout.splitlines() if " uses " in line
    ]
    assert named == lines
