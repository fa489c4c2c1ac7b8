"""An erasure clears the shared memory of each host, while its workers go on reading it."""

import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from harness.hosts import Hosts, gunicorn, supervised
from harness.hosts.local_reads import WSGI, Watch, call, wait_for_hits
from harness.waiting import wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has local reads")

PRIVATE = "ada@example.org"
ROUNDS = 3


def shared_memory_has(host, text):
    """Search the files in memory that the member has open."""
    for path in Path(f"/proc/{host.member()}/fd").iterdir():
        with suppress(FileNotFoundError):  # a connection has ended
            if str(path.readlink()).startswith("/memfd:") and text.encode() in path.read_bytes():
                return True
    return False


def test_deleted_values_leave_the_shared_memory_and_no_read_is_wrong(tmp_path):
    def keep_reading(watch):
        while not done.is_set():
            watch.change()
            for _ in range(20):
                watch.read()

    done = threading.Event()
    server = gunicorn(app=WSGI, workers=2)
    with Hosts(tmp_path, [server, supervised(server, listens=True)]) as hosts:
        first, second = hosts
        watches = [Watch(first, second), Watch(second, first)]
        for watch in watches:
            watch.check_hits()
        with ThreadPoolExecutor() as pool:
            readers = [pool.submit(keep_reading, watch) for watch in watches]
            try:
                for _ in range(ROUNDS):
                    call(first, "django", "set", "ada", PRIVATE * 100)
                    wait_until(lambda: all(shared_memory_has(host, PRIVATE) for host in hosts))
                    call(first, "django", "delete", "ada")
                    assert all(shared_memory_has(host, PRIVATE) for host in hosts)

                    command = "snapshot", "--erase", "--all", "--json", "--url", first.address
                    result = first.run("-m", "rafthttp", *command)
                    assert result.returncode == 0, result.stdout + result.stderr
                    assert not any(shared_memory_has(host, PRIVATE) for host in hosts)
                    members = json.loads(result.stdout)["members"]
                    assert [each["erasure"]["other_files"] for each in members] == [[], []]
                for host in hosts:
                    wait_for_hits(host)
            finally:
                done.set()
            for reader in readers:
                reader.result()
