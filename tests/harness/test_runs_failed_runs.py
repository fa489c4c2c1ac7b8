"""A failed run of a simulator names a file that explains it. Other runs leave nothing."""

import asyncio
import os
import re
import signal
import sys
from pathlib import Path

import pytest

from harness.processes.program import Program
from harness.runs import failed_runs
from harness.server_simulator.run import SimulatedCluster
from harness.simulate import main
from harness.simulator.cluster import Cluster

ONE_SEED = ["--seeds", "1", "--jobs", "1", "--first", "7"]


@pytest.fixture(autouse=True)
def _save_here_and_do_not_shrink(monkeypatch, tmp_path):
    monkeypatch.setattr(failed_runs, "ROOT", tmp_path)
    monkeypatch.setattr("harness.simulate._SHRUNK_MAX", 0)


def saved_texts(output):
    return [Path(path).read_text() for path in re.findall(r"saved in (/.*\.log)", output)]


def broken(*_):
    raise RuntimeError("broken")


def hang(*_):
    assert signal.getitimer(signal.ITIMER_REAL)[0] > 5000, "the seed's own timer runs"
    signal.setitimer(signal.ITIMER_REAL, 0.001)
    while True:
        pass


def after_the_election(monkeypatch, callback):
    async def run(cluster):
        for member in cluster.members:
            member.start()
        await cluster._settle("began")
        cluster.loop.call_soon(callback)
        await asyncio.sleep(0)
        cluster.look()

    monkeypatch.setattr(SimulatedCluster, "run", run)


def run_python(folder, *arguments):
    environment = {name: value for name, value in os.environ.items() if "PYTEST" not in name}
    environment.pop("PYTHONHASHSEED", None)
    environment.pop("PYTHONFAULTHANDLER", None)
    environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    command = [sys.executable, *arguments]
    done = Program.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 1, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
def test_a_seed_that_passes_leaves_nothing(tmp_path):
    handler = signal.getsignal(signal.SIGALRM)
    assert main(ONE_SEED) == 0
    assert list((tmp_path / "build/failed-runs").iterdir()) == []
    assert signal.getsignal(signal.SIGALRM) is handler


@pytest.mark.parametrize("error", [RuntimeError, SystemExit, asyncio.CancelledError])
def test_a_failure_of_the_core_is_saved_with_its_faults_and_messages(monkeypatch, capsys, error):
    def fail(_):
        raise error("broken")

    monkeypatch.setattr(Cluster, "_heal", fail)
    monkeypatch.setenv("PYTHONHASHSEED", "12")
    assert main(ONE_SEED) == 1
    (text,) = saved_texts(capsys.readouterr().out)
    assert text.startswith("to repeat it: PYTHONHASHSEED=12 ")
    assert f"-m harness.simulate {' '.join(ONE_SEED)}\n" in text
    for part in (sys.version, "seed=7, Faults(", "in fail\n", " injected ", " a -> b "):
        assert part in text


@pytest.mark.wide
def test_a_failure_of_servers_is_saved_with_their_logs(monkeypatch, capsys, caplog):
    after_the_election(monkeypatch, broken)
    assert main(["--servers", *ONE_SEED]) == 1
    (text,) = saved_texts(capsys.readouterr().out)
    for part in ("--servers --first 7", "Faults(", "in broken\n", "('start', 'a')"):
        assert part in text
    assert re.search(r"^[\d.]+ a/1 INFO ", text, re.MULTILINE)
    assert caplog.records == []


@pytest.mark.wide
def test_a_hang_is_saved_with_its_stack_and_the_next_seed_runs(monkeypatch, capsys):
    monkeypatch.setattr("harness.simulate._SHRUNK_MAX", 3)
    monkeypatch.setattr("harness.simulate._SEED_SECONDS_MAX", 10_000)
    after_the_election(monkeypatch, hang)
    assert main(["--servers", "--seeds", "2", "--jobs", "1"]) == 1
    output = capsys.readouterr().out
    assert output.count("aborted by TimeoutError") == 2
    assert "the smallest failing run" not in output
    assert ["in hang\n" in text for text in saved_texts(output)] == [True, True]


@pytest.mark.slow
def test_the_saved_events_are_bounded(monkeypatch, capsys):
    monkeypatch.setattr(Cluster, "_heal", broken)
    monkeypatch.setattr(failed_runs, "EVENTS_MAX", 5)
    monkeypatch.setattr(failed_runs, "FILES_WITH_EVENTS_MAX", 1)
    assert main(["--seeds", "2", "--jobs", "1"]) == 1
    texts = saved_texts(capsys.readouterr().out)
    assert [len(re.findall(r"\n\d+\.\d+ ", text)) for text in texts] == [5, 0]
    assert "in broken\n" in texts[1]


@pytest.mark.slow
def test_the_saved_checkout_restores_uncommitted_changes(monkeypatch, tmp_path):
    def git(*arguments):
        command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", *arguments]
        return Program.check_output(command, cwd=tmp_path, text=True)

    source = tmp_path / "source"
    source.write_text("old\n")
    git("init")
    git("add", "source")
    git("commit", "--no-gpg-sign", "-m", "Begin")
    source.write_text("new\n")
    monkeypatch.setattr(Cluster, "run", broken)
    assert main(ONE_SEED) == 1
    (saved,) = tmp_path.glob("build/failed-runs/*/checkout.diff")
    assert saved.read_text().startswith(git("rev-parse", "HEAD"))
    source.write_text("old\n")
    git("apply", saved)
    assert source.read_text() == "new\n"


DYING_WORKER = """
import os, pathlib, resource, sys
from harness.runs import failed_runs
from harness import simulate
from harness.simulator.cluster import Cluster

def die(*_):
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    os.abort()

Cluster.run = die
failed_runs.ROOT = pathlib.Path.cwd()
if __name__ == "__main__":
    sys.exit(simulate.main(["--first", "7", "--seeds", "1"]))
"""


@pytest.mark.wide
def test_a_worker_that_dies_leaves_its_seed_and_its_stack(tmp_path):
    (tmp_path / "dying.py").write_text(DYING_WORKER)
    output = run_python(tmp_path, "dying.py")
    (path,) = tmp_path.glob("build/failed-runs/*/seed-7.log")
    assert str(path) in output
    assert re.search(r"PYTHONHASHSEED=\d+ .* --first 7\n", path.read_text())
    assert "in die\n" in path.read_text()


TESTS = """
import os, signal, pytest
from harness.simulator import simulate_core, simulate_seeds
from harness.simulator.cluster import Cluster

def test_expected(monkeypatch):
    monkeypatch.setattr(Cluster, "run", lambda *_: 1 / 0)
    with pytest.raises(AssertionError):
        simulate_core(1)

def test_without_a_simulator():
    assert False

def test_first_of_two_seeds(monkeypatch):
    monkeypatch.setattr(Cluster, "run", lambda cluster, _: 1 / cluster._seed)
    assert not simulate_seeds([0, 1]).failures

def test_hang(monkeypatch):
    monkeypatch.setattr(Cluster, "run", lambda *_: signal.raise_signal(signal.SIGALRM))
    simulate_core(2)

def test_death(monkeypatch):
    monkeypatch.setattr(Cluster, "run", lambda *_: os._exit(1))
    simulate_core(3)
"""


@pytest.mark.wide
def test_only_failed_tests_of_simulators_are_saved(tmp_path):
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "test_runs.py").write_text(TESTS)
    plugins = ["-pharness.runs.failed_runs_plugin", "-pxdist.plugin", "-ppytest_timeout"]
    options = ["-n1", "--max-worker-restart=0", "--timeout=200"]
    output = run_python(tmp_path, "-m", "pytest", *plugins, *options)
    assert "4 failed, 1 passed" in output
    failed, hung, died = saved_texts(output)
    assert "-m pytest test_runs.py::test_first_of_two_seeds\n" in failed
    assert re.search(r"== Cluster with seed=0, .*\nTraceback", failed)
    assert "TimeoutError: the simulation did not end" in hung
    assert "began: Cluster with seed=3, " in died
    suffixes = sorted(path.suffix for path in tmp_path.glob("build/failed-runs/*/*"))
    assert suffixes == [".diff", ".log", ".log", ".log"]
