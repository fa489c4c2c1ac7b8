"""Without member processes, as on Windows, a WSGI server runs its member on a thread.

Only the answers of `rafthttp.system` change here. The wide part `systems` runs Windows' Python.
"""

import sys

import pytest

from harness.processes.program import Program

pytestmark = pytest.mark.wide

SITE = """
from rafthttp import system
system.HAS_MEMBER_PROCESS = False
system.SOCKETS_ARE_FILES = False

import threading, time, urllib.request, flask, werkzeug.serving
from rafthttp import Client, Node, RaftError, StateMachine, command

class Visits(StateMachine):
    count: int

    @command
    def add(self) -> int:
        self.count += 1
        return self.count

node = Node(Visits, data_dir="data")
client = Client(node)
app = node.wsgi(flask.Flask(__name__))
app.get("/")(lambda: str(client.call(Visits.add)))

@node.job(once=True)
def until_the_end(lock):
    has_begun.set()
    while not lock.cancelled:
        time.sleep(0.01)
    print("the job has ended")

has_begun = threading.Event()
server = werkzeug.serving.make_server("127.0.0.1", 0, app, threaded=True)
threading.Thread(target=server.serve_forever, daemon=True).start()
address = f"127.0.0.1:{server.server_port}"
"""


def run(tmp_path, steps):
    (tmp_path / "shop.py").write_text(SITE + steps)
    done = Program.run(
        [sys.executable, "shop.py"], cwd=tmp_path, capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr
    return done.stdout


def test_a_request_starts_the_member_and_a_client_reaches_it_on_the_same_port(tmp_path):
    steps = """
print(urllib.request.urlopen(f"http://{address}/").read().decode(), node.process.role)
print(Client([address]).call(Visits.add))
has_begun.wait()
"""
    # The exit stops the member first, or Python would wait for the job's thread for ever.
    assert run(tmp_path, steps) == "1 member\n2\nthe job has ended\n"


def test_a_script_is_told_how_to_reach_the_member(tmp_path):
    steps = """
try:
    client.call(Visits.add)
except RaftError as error:
    print(error)
"""
    assert "it runs inside the web server. Start that, and set RAFTHTTP_ADDRESS" in run(
        tmp_path, steps
    )
    assert not (tmp_path / "data").exists()


def test_a_failed_start_is_named_and_a_later_request_tries_again(tmp_path):
    steps = """
import logging, os
from rafthttp.node.threaded import web_member

logging.disable()
web_member.RETRY_SECONDS = 0
open("data", "x").close()  # a file in place of the directory
app.get("/about", endpoint="about")(lambda: "about")
print(urllib.request.urlopen(f"http://{address}/about").read().decode())
try:
    client.call(Visits.add)
except RaftError as error:
    print("It could not start" in str(error))
os.remove("data")
print(urllib.request.urlopen(f"http://{address}/").read().decode(), node.process.failure)
has_begun.wait()
"""
    assert run(tmp_path, steps) == "about\nTrue\n1 None\nthe job has ended\n"
