"""What the processes of `rafthttp member` import, and how they set the garbage collector."""

import json

from harness.pages import Terminal

REPORT_AT_EXIT = """
import atexit, gc, json, os, sys

@atexit.register
def report():
    facts = {
        "threshold": gc.get_threshold()[0],
        "is_frozen": gc.get_freeze_count() > 10_000,  # Python may freeze a few by itself
        "modules": list(sys.modules),
    }
    with open(os.path.join(os.path.dirname(__file__), f"{os.getpid()}.json"), "w") as file:
        json.dump(facts, file)
"""
SHOP = """
import gc
from rafthttp import Node
gc.set_threshold(1234)
node = Node()
"""
CONSENSUS_SERVER = ("rafthttp.raft.raft", "rafthttp.raft.core", "rafthttp.raft.runtime")


def run_member(directory, target=""):
    """Start and stop the command, and return the reports of its supervisor and its member."""
    site = directory / "site"
    site.mkdir()
    (site / "sitecustomize.py").write_text(REPORT_AT_EXIT)
    with Terminal(directory) as terminal:
        terminal.environment["PYTHONPATH"] = str(site)
        server = terminal.start(
            f"python -m rafthttp member {target} --listen 127.0.0.1:8101 --data-dir ~/data"
        )
        server.wait_for("the member runs in process")
        pid = server.output().partition("the member runs in process")[2].split()[0]
    return [json.loads((site / f"{one}.json").read_text()) for one in (server.pid, pid)]


def consensus_modules(report):
    return [name for name in report["modules"] if name.startswith(CONSENSUS_SERVER)]


def test_without_an_application_it_collects_rarely_under_a_small_supervisor(tmp_path):
    supervisor, member = run_member(tmp_path)
    assert (member["threshold"], member["is_frozen"]) == (50_000, True)
    assert set(consensus_modules(member)) > set(CONSENSUS_SERVER)
    assert consensus_modules(supervisor) == []


def test_an_application_keeps_its_collector_under_a_small_supervisor(tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    supervisor, member = run_member(tmp_path, "shop:node")
    assert (member["threshold"], member["is_frozen"]) == (1234, False)
    assert consensus_modules(supervisor) == []
