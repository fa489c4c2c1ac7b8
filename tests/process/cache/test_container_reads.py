"""Django reads locally with other namespaces, another user, and only the client's key."""

import os
import shutil
import sys

import pytest

from harness.processes.program import Program

# The end of the first process of these namespaces ends all others.
HOST = ("unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child")

SCENE = """
mount -t tmpfs -o mode=755 none /run
mkdir /run/reads
ip link set lo up
ip netns add web
ip link add name member type veth peer name web netns web
ip address add 10.77.0.1/24 dev member
ip link set member up
ip -n web address add 10.77.0.2/24 dev web
ip -n web link set web up

"$PYTHON" -m rafthttp secret secret
"$PYTHON" -m rafthttp secret --client --secret-file secret /run/key
chown 10002 /run/key
export RAFTHTTP_READS_DIR=/run/reads

start_member() {
    "$PYTHON" -m rafthttp member --listen 10.77.0.1:8101 --members 10.77.0.1:8101 \
        --secret-file secret --data-dir data >&2 &
    supervisor=$!
}
run_reader() {
    RAFTHTTP_CLIENT_KEY_FILE=/run/key ip netns exec web unshare --pid --ipc --fork --mount-proc \
        sh -ec 'mount -o bind,ro /run/reads /run/reads; cd /; exec "$@"' sh \
        setpriv --reuid 10002 --regid 10002 --clear-groups "$PYTHON" -u -c "$READER"
}

start_member
exec 3< <(run_reader)
read -r line <&3
echo "$line"
kill -KILL $supervisor $(cat /proc/$supervisor/task/*/children)
read -r line <&3
echo "$line"
start_member
cat <&3
"""

READER = """
import os, time
from django.conf import settings
from rafthttp import RaftError
from rafthttp.contrib.django import Cache
from rafthttp.features.cache.local.reader import TableReader
from rafthttp.features.cache.local.table import NO_TABLE

settings.configure(SECRET_KEY="test")
cache = Cache("rafthttp://10.77.0.1:8101", {})

def wait_for(condition):
    while not condition():
        time.sleep(0.01)

def can_write():
    try:
        cache.set("key", "first")
        return cache.get("key") == "first"
    except RaftError:
        return False

def has_hit(value):
    hits.clear()
    assert cache.get("key") == value, "a stale read"
    return any(hits)

def check_local_reads():
    wait_for(can_write)
    for value in range(10):
        cache.set("key", value)
        wait_for(lambda: has_hit(value))
    print("local reads as", os.geteuid())

def find(self, *arguments, original=TableReader.find):
    global reader
    reader = self
    hits.append(original(self, *arguments))
    return hits[-1]

hits = []
TableReader.find = find
check_local_reads()
wait_for(lambda: reader.memory is NO_TABLE)
print("no table")
check_local_reads()
"""


def test_a_reader_in_a_container_reads_locally_before_and_after_a_kill_of_its_member(tmp_path):
    has_programs = all(map(shutil.which, ("unshare", "ip", "setpriv")))
    if not has_programs or Program.run([*HOST, "true"], check=False).returncode:
        pytest.skip("another user in other namespaces needs util-linux, iproute2, and root")
    variables = os.environ | {"PYTHON": sys.executable, "READER": READER}
    command = [*HOST, "bash", "-ec", SCENE]
    output = Program.check_output(command, cwd=tmp_path, env=variables, text=True, timeout=100)
    assert output.splitlines()[-3:] == ["local reads as 10002", "no table", "local reads as 10002"]
