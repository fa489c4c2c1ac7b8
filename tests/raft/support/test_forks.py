"""A forked child has neither the lock `starting` nor the connections of its parent."""

import sys

from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS

PROGRAM = """
import os, socket, sys
from pathlib import Path
from rafthttp.raft.support.forks import keep_from_children
from rafthttp.host.place.starting import Starting

path = Path(sys.argv[1])
starting = Starting.lock(path)
lifeline, member = socket.socketpair()
keep_from_children(lifeline)
parent, child = socket.socketpair()
if os.fork() == 0:
    parent.close()
    child.send(b"!")
    child.recv(1)
    os._exit(0)
parent.recv(1)
print(Starting.lock(path) is None)
starting.close()
lifeline.close()
member.setblocking(False)
print(Starting.lock(path) is None, member.recv(1))
"""


def test_a_child_that_lives_on_hides_no_end(tmp_path):
    command = [sys.executable, "-c", PROGRAM, str(tmp_path / "starting")]
    output = Program.check_output(command, text=True, timeout=TIMEOUT_SECONDS)
    assert output == "True\nFalse b''\n"
