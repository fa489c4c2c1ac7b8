"""A member, its workers and the commands run where only the data's volume is writable."""

import json
import os
import shutil
import sys
from contextlib import suppress

import httpx
import pytest

from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.waiting import TIMEOUT_SECONDS, wait_until

SHOP = """
from fastapi import FastAPI
from rafthttp import Node, StateMachine, command

class Shop(StateMachine):
    orders: list[str]

    @command
    def order(self, item: str) -> None:
        self.orders.append(item)
        self.enqueue("receipt", item)

node = Node(Shop)
app = node.mount(FastAPI())

@node.task
async def receipt(item: str) -> None:
    print("receipt for", item, flush=True)

@app.post("/")
async def order() -> None:
    await node.call(Shop.order, "tea")
"""
SCRIPT = "from shop import *; from rafthttp import Client; Client(node).call(Shop.order, 'milk')"

UNSHARE = ["unshare", "--mount", "--propagation", "private"]
# With `bind`, a remount changes only the view of this namespace.
READ_ONLY = """
mount --bind "$VOLUME" "$VOLUME"
for path in / /tmp /var/tmp . $ALSO_READ_ONLY; do
    mount -o remount,bind,ro "$(stat -c %m "$path")"
done
if [ -z "$ALSO_READ_ONLY" ]; then mount --bind "$VOLUME/shm" /dev/shm; fi
exec "$@"
"""
PYTHON = [*UNSHARE, "sh", "-ec", READ_ONLY, "sh", sys.executable]


@pytest.mark.parametrize("has_shared_memory", [False, True])
def test_no_temporary_directory_is_needed(tmp_path, has_shared_memory):
    if not shutil.which("unshare") or Program.run([*UNSHARE, "true"]).returncode:
        pytest.skip("needs unshare, and the right to make a mount namespace")
    volume = tmp_path / "volume"
    (volume / "shm").mkdir(parents=True)
    (tmp_path / "shop.py").write_text(SHOP)
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(tmp_path),
        "VOLUME": str(volume),
        "ALSO_READ_ONLY": "" if has_shared_memory else "/dev/shm",
        "RAFTHTTP_ADDRESS": address,
        "RAFTHTTP_MEMBERS": address,
        "RAFTHTTP_DATA_DIR": str(volume / "data"),
        "RAFTHTTP_SECRET_FILE": str(volume / "secret"),
        "RAFTHTTP_RUN_TASKS": "0",
    }
    options = {"cwd": tmp_path, "env": environment, "text": True}

    def run(*words, code=0):
        done = Program.run(
            [*PYTHON, *words], capture_output=True, timeout=TIMEOUT_SECONDS, **options
        )
        assert done.returncode == code, done.stderr
        return done

    def start(name, *words):
        command = [*PYTHON, "-m", "rafthttp", name, "shop:node", *words]
        return Program(command, log=tmp_path / f"{name}.log", **options)

    def is_ready():
        assert member.running, member.output()
        with suppress(httpx.TransportError):
            return httpx.get(f"http://{address}/raft/readyz", trust_env=False).is_success

    assert "No usable" in run("-c", "import tempfile; tempfile.gettempdir()", code=1).stderr
    run("-m", "rafthttp", "secret", volume / "secret")
    web_server = [sys.executable, "-m", "uvicorn", "shop:app", "--port", str(port)]
    with start("member", "--", *web_server) as member, start("worker") as worker:
        wait_until(is_ready, "the member is ready")
        httpx.post(
            f"http://{address}/", trust_env=False, timeout=TIMEOUT_SECONDS
        ).raise_for_status()
        run("-c", SCRIPT)
        worker.wait_for("receipt for milk")
        dumped = run("-m", "rafthttp", "dump", "--url", address).stdout
        assert json.loads(dumped)["orders"] == ["tea", "milk"]
        if has_shared_memory:
            run("-m", "rafthttp", "reload", str(worker.pid))
        else:
            worker.wait_for("Send HUP instead")
        for program in (worker, member):
            program.terminate()
            program.wait(TIMEOUT_SECONDS)
            assert "Traceback" not in program.output()
