"""The manual's recipe for metrics works in prometheus-client's multiprocess mode."""

import os
import sys

import pytest

from harness.pages import block
from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS

SITE = """
import os
from prometheus_client import Counter
from rafthttp import Node, StateMachine

class Shop(StateMachine):
    pass

node = Node(Shop)
visits = Counter("visits", "Of all workers.")
if os.fork() == 0:
    visits.inc(2)
    os._exit(0)
os.wait()
visits.inc(3)
with node:
    metrics()
    print(metrics().decode())
"""


@pytest.mark.wide
def test_a_scrape_has_the_sum_of_the_workers_and_the_node_once(tmp_path):
    program = tmp_path / "shop.py"
    program.write_text(block("docs/operate/metrics.md", "MultiProcessCollector") + SITE)
    environment = {**os.environ, "PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
    lines = Program.check_output(
        [sys.executable, program], env=environment, text=True, timeout=TIMEOUT_SECONDS
    ).splitlines()
    assert "visits_total 5.0" in lines
    assert lines.count("raft_peers 1.0") == 1
