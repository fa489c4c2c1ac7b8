"""A `Program` behaves the same whether it is forked or started anew."""

import json
import os
import select
import signal
import subprocess
import sys
from functools import partial

import pytest

from harness.hosts.processes import is_running
from harness.processes.forks import can_fork, fork_servers
from harness.processes.program import Program
from harness.waiting import wait_until

PRELOADED = ("colorsys",)
DESCRIBE = """
import atexit, json, os, sys
facts = [__name__, sys.argv, sys.orig_argv, sys.path, os.getcwd(), os.environ["GIVEN"], input()]
facts += [os.getpgrp() == os.getpid(), sorted(os.listdir("/dev/fd"))]
atexit.register(print, json.dumps(facts))
sys.exit("größe" + chr(13))
"""
WITH_CHILD = """
import os, signal
if child := os.fork():
    print(child, "runs", flush=True)
signal.pause()
"""


@pytest.fixture(params=[(), PRELOADED], ids=["anew", "forked"])
def start(request, tmp_path):
    def start(code):
        return Program([sys.executable, "-c", code], log=tmp_path / "log", preloaded=request.param)

    return start


@pytest.mark.slow
@pytest.mark.parametrize("form", ["code", "module", "file", "safe path"])
def test_a_fork_sees_and_returns_what_a_new_process_does(form, tmp_path):
    file = tmp_path / "describe.py"
    file.write_text(DESCRIBE, "utf-8")
    words = {
        "code": ["-c", DESCRIBE],
        "module": ["-m", "describe"],
        "file": [file],
        "safe path": ["-P", file],
    }
    run = partial(
        Program.run,
        [sys.executable, *words[form], "two words"],
        cwd=tmp_path,
        env=os.environ | {"GIVEN": form, "PYTHONPATH": str(tmp_path / "more")},
        input="typed\n",
        capture_output=True,
        text=True,
    )
    forked = run(preloaded=PRELOADED)
    assert (forked.returncode, forked.stderr) == (1, "größe\n")
    assert json.loads(forked.stdout) == json.loads(run().stdout)


def test_forks_have_the_imports_done_unless_they_are_switched_off(monkeypatch):
    command = [sys.executable, "-c", "import sys; sys.exit('colorsys' in sys.modules)"]
    assert Program.run(command, preloaded=PRELOADED).returncode == can_fork(command)
    monkeypatch.setenv("HARNESS_FORKS", "0")
    assert Program.run(command, preloaded=PRELOADED).returncode == 0


@pytest.mark.parametrize("module", ["colorsys", "sitecustomize"])
def test_a_module_that_a_test_puts_first_takes_effect(module, tmp_path, monkeypatch):
    (tmp_path / f"{module}.py").write_text("print('replaced')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    command = [sys.executable, "-c", "import colorsys"]
    assert Program.check_output(command, preloaded=PRELOADED) == b"replaced\n"


@pytest.mark.slow
def test_consecutive_forks_differ_in_their_hashes_and_all_in_their_random_numbers(monkeypatch):
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    command = [sys.executable, "-c", "import random; print(hash('a'), random.random())"]
    outputs = [Program.check_output(command, preloaded=["random"]).split() for _ in range(3)]
    hashes, numbers = zip(*outputs, strict=True)
    assert hashes[0] != hashes[1] != hashes[2]
    assert len(set(numbers)) == 3


def test_the_end_of_the_block_kills_its_children_too(start):
    with start(WITH_CHILD) as program:
        program.wait_for("runs")
        with pytest.raises(subprocess.TimeoutExpired):
            program.wait(0.01)
    assert program.returncode == -signal.SIGKILL
    child = int(program.output().split()[0])
    wait_until(lambda: not is_running(child), "the child ends")


def test_a_timeout_loses_no_output_of_a_fork():
    command = [sys.executable, "-c", "import os, signal; os.write(1, b'early'); signal.pause()"]
    with Program(command, stdout=subprocess.PIPE, preloaded=PRELOADED) as program:
        select.select([program.stdout], [], [])
        with pytest.raises(subprocess.TimeoutExpired):
            program.communicate(timeout=0.05)
        program.kill()
        assert program.communicate()[0] == b"early"


def test_a_signal_reaches_a_program_that_has_just_begun(start):
    with start("import signal; signal.pause()") as program:
        assert program.stop() == -signal.SIGTERM


def test_a_wait_for_output_fails_with_the_log_of_a_program_that_has_ended(start):
    with start("1 / 0") as program, pytest.raises(AssertionError, match="ZeroDivisionError"):
        program.wait_for("ready")


@pytest.mark.slow
def test_only_a_server_without_forks_makes_room_for_another(monkeypatch):
    monkeypatch.setattr("harness.processes.forks._SERVERS_MAX", 0)
    waits = [sys.executable, "-c", "input()"]
    parent = [sys.executable, "-c", "import os; print(os.getppid())"]
    with Program(waits, stdin=subprocess.PIPE, preloaded=PRELOADED) as waiting:
        unused = int(Program.check_output(parent, preloaded=PRELOADED))
        Program.check_output(parent, preloaded=["random"])
        assert unused not in fork_servers.pids()  # the check for leftovers waits for its end
        waiting.communicate(b"\n")
        assert waiting.returncode == 0


@pytest.mark.slow
def test_forks_end_with_a_test_run_that_is_killed():
    command = [sys.executable, "-c", "import signal; signal.pause()"]
    if not can_fork(command):
        pytest.skip("programs are not forked here")
    code = f"""
import os
from harness.processes.program import Program
print(Program({command}, preloaded={PRELOADED}, stdout=2).pid, flush=True)
os.kill(os.getpid(), 9)
"""
    pid = int(Program.run([sys.executable, "-c", code], stdout=subprocess.PIPE).stdout)
    wait_until(lambda: not is_running(pid), "the fork ends")
