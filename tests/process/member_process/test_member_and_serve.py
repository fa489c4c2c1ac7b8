"""`rafthttp member` takes the flags of `serve`, and the two share no cluster."""

import json
import re

import psutil
import pytest

from harness.pages import Terminal
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp import Client

READY = "URL for your settings"
PAIR = "--members 127.0.0.1:8101,127.0.0.1:8102"
SERVE = "rafthttp serve --id n2 --listen 127.0.0.1:8102 --data-dir ~/n2"
WITHOUT_CHECK = """
from rafthttp.cli import main
from rafthttp.node import run_mode
run_mode.refuse_bare_member = None  # as up to release 0.7
main()
"""


@pytest.fixture
def terminal(tmp_path):
    with Terminal(tmp_path) as terminal:
        terminal.run("$ rafthttp secret ~/secret\n$ export RAFTHTTP_SECRET_FILE=~/secret\n")
        yield terminal


def start_member(terminal, flags=""):
    server = terminal.start(f"rafthttp member --listen 127.0.0.1:8101 {flags}")
    server.wait_for(READY)
    return server


def read_refusal(server):
    assert server.wait(TIMEOUT_SECONDS) == 1
    assert "Traceback" not in server.output()
    return server.output().splitlines()[-1]


def test_the_flags_outlive_a_reload_and_every_line_is_json(terminal, tmp_path):
    server = start_member(
        terminal,
        "--id n1 --data-dir ~/n1 --log-format json --root-path /app1"
        " --snapshot-threshold 5 --snapshot-interval 100ms",
    )
    (member,) = psutil.Process(server.pid).children()
    if psutil.LINUX:
        assert any("uvloop" in mapped.path for mapped in member.memory_maps())
    terminal.run(f"$ rafthttp reload {server.pid}\nreloaded\n")
    earlier = set(tmp_path.glob("n1/snapshots/*"))
    url = re.search(r'rafthttp://[^"]+', server.output())[0]
    with Client(url, timeout=TIMEOUT_SECONDS, key_file=tmp_path / "secret") as client:
        assert [client.cache.incr("visits") for _ in range(6)] == [1, 2, 3, 4, 5, 6]
    wait_until(lambda: set(tmp_path.glob("n1/snapshots/*")) - earlier, "a snapshot")
    for path in ("/raft/readyz", "/app1/raft/readyz", "/readyz", "/metrics"):
        terminal.ready("127.0.0.1:8101", path=path)
    second = terminal.start(
        "rafthttp member --listen 127.0.0.1:8101 --data-dir ~/n2 --log-format json"
    )
    assert "cannot listen" in json.loads(read_refusal(second))["message"]
    server.stop()
    assert {json.loads(line)["node"] for line in server.output().splitlines()} == {"n1"}


def test_an_empty_serve_stays_out_and_a_member_takes_its_place(terminal):
    start_member(terminal).stop()
    start_member(terminal, PAIR)
    assert "run `rafthttp member --listen" in read_refusal(terminal.start(f"{SERVE} {PAIR}"))
    assert "1 of 1 voters healthy" in terminal.run("$ rafthttp status")
    terminal.start(f"{SERVE.replace('serve', 'member')} {PAIR}")
    terminal.ready("127.0.0.1:8102")


def test_a_serve_that_has_joined_goes_on_until_it_is_removed_as_advised(terminal):
    start_member(terminal).stop()
    start_member(terminal, PAIR)
    (terminal.directory / "unchecked.py").write_text(WITHOUT_CHECK)
    earlier = terminal.start(f"{SERVE.replace('rafthttp', 'python unchecked.py')} {PAIR}")
    earlier.wait_for("a member of cluster")
    terminal.ready("127.0.0.1:8102")
    earlier.stop()
    serve = terminal.start(f"{SERVE} {PAIR}")
    terminal.ready("127.0.0.1:8102")
    third = f"rafthttp member --listen 127.0.0.1:8103 {PAIR},127.0.0.1:8103"
    remedy = re.search("`(rafthttp leave .*?)`", read_refusal(terminal.start(third)))[1]
    terminal.run(f"$ {remedy}\n")
    assert serve.wait(TIMEOUT_SECONDS) == 0
    terminal.start(third)
    terminal.ready("127.0.0.1:8103")
