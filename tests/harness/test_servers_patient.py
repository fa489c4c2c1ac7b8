"""Each kind of patient server runs with the longer timeouts."""

import json
import os
import sys

import pytest

from harness.chaos.faulty_server import command_with_faults
from harness.hosts import Hosts, single
from harness.processes.program import Program
from harness.servers.patient import TIMEOUTS
from harness.servers.processes import serve_cluster
from harness.waiting import TIMEOUT_SECONDS

SHOW = f"print(json.dumps({{name: getattr(node.config, name) for name in {[*TIMEOUTS]}}}))"
# Runs a script, and shows the timeouts of the node that it is about to serve.
OBSERVER = f"""
import asyncio, json, os, runpy, sys

run = asyncio.Runner.run

def show(node):
    {SHOW}
    sys.stdout.flush()
    os._exit(0)

def run_observed(runner, coroutine):
    sys.modules["rafthttp"].Node.start = show
    return run(runner, coroutine)

asyncio.Runner.run = run_observed
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
"""


@pytest.mark.parametrize("has_faults", [False, pytest.param(True, marks=pytest.mark.wide)])
def test_serve_has_the_timeouts(has_faults, tmp_path):
    with serve_cluster(tmp_path, 1) as cluster:
        cluster.is_patient = True
        (node,) = cluster.nodes
        command = cluster.serve_command(node)
        if has_faults:
            command = command_with_faults(tmp_path / "faults", "patient-serve")
            cluster.preloaded = ()
        python, safe_path, *script = command
        cluster.serve_command = lambda _: [python, safe_path, "-c", OBSERVER, *script]
        cluster.start(node)
        assert node.process.wait(TIMEOUT_SECONDS) == 0
    assert json.loads(node.output().splitlines()[-1]) == TIMEOUTS


@pytest.mark.wide
def test_a_host_has_the_timeouts(tmp_path):
    with Hosts(tmp_path, single(), size=1, is_patient=True, starts=False) as (host,):
        done = host.run("-c", f"import json; from shared import node; {SHOW}")
    assert json.loads(done.stdout) == TIMEOUTS, done.stderr


@pytest.mark.wide
def test_the_application_for_web_servers_has_the_timeouts():
    code = f"import json; from harness.servers.node_app import node; {SHOW}"
    environment = os.environ | {"PATIENT_NODE": "1"}
    output = Program.check_output([sys.executable, "-c", code], env=environment)
    assert json.loads(output) == TIMEOUTS
