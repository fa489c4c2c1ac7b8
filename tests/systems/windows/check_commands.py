"""On Windows, the commands work on a member and on its files, or say in one line why not."""

import io
import json
import os
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout

import pytest

from harness.systems.windows import free_address
from rafthttp import Client, Node, cli
from rafthttp.cli.table import COMMANDS
from rafthttp.raft import FileSnapshotStore
from rafthttp.raft.errors import StorageError
from rafthttp.raft.types import Configuration

SITE = """
from starlette.applications import Starlette
from rafthttp import Node, StateMachine, command

class Shop(StateMachine):
    orders: int

    @command
    def order(self) -> None:
        self.orders += 1

app = Node(Shop, data_dir="my data").mount(Starlette())
"""

VALUE = b"\r\n\x1a\n"
"""A file or a stream in text mode would change these bytes."""


@Node().task(name="mail")
async def mail(text: str) -> None:
    """Only the client knows this task, so it stays in its queue."""


def run(*arguments, exit_code=0):
    """Run a command in this process, with the code page of a pipe, and return its output."""
    output = io.TextIOWrapper(io.BytesIO(), "cp1252", write_through=True)
    errors = io.StringIO()
    with redirect_stdout(output), redirect_stderr(errors):
        result = cli.run([str(argument) for argument in arguments])
    text = output.buffer.getvalue().decode("cp1252") + errors.getvalue()
    assert result == exit_code, text
    return text


def start_member(laptop, address):
    member = laptop.start("-m", "rafthttp", "member", "--listen", address, "--data-dir", "my data")
    member.wait_for("URL for your settings")
    return member


def start_uvicorn(laptop, address):
    laptop.write("shop.py", SITE)
    server = laptop.start("-m", "uvicorn", "shop:app", "--port", address.partition(":")[2])
    server.wait_for("Uvicorn running")
    return server


@pytest.mark.parametrize("start", [start_member, start_uvicorn])
def test_an_operator_inspects_erases_backs_up_and_restores(laptop, start):
    address = free_address()
    url = ("--url", f"rafthttp://{address}")
    data_dir = laptop.folder / "my data"
    backup = laptop.folder / "my backup.tar.gz"
    server = start(laptop, address)
    with Client([address], timeout=60) as client:
        cache = client.cache.namespace("pages")
        cache.set("ключ", VALUE)
        cache.set("private", b"to be forgotten")
        client.enqueue(mail, "hello")
        with client.lock("report"):
            assert "report" in run("lock", "list", *url)
            assert "Nothing was done" in run("lock", "release", "report", *url, exit_code=2)
    assert "leader" in run("status", *url).lower()
    assert "mail" in run("queue", "list", *url)
    assert "hello" in run("queue", "show", "task/mail", *url)
    run("queue", "revive", "task/mail", *url)
    run("queue", "limit", "1MiB", "task/mail", *url)
    run("queue", "purge", "task/mail", *url)
    assert "\\u043a" in run("cache", "keys", "pages", *url)
    for verb in ("hold", "activate", "pause", "resume", "wait"):
        is_refused = verb == "pause" and start is start_member  # it has no commands to pause
        run("release", verb, *url, exit_code=int(is_refused))

    def is_on_disk():
        files = (path for path in data_dir.rglob("*") if path.is_file())
        return any(b"to be forgotten" in path.read_bytes() for path in files)

    assert "has a snapshot" in run("snapshot", *url)
    run("cache", "delete", "pages", "private", *url)
    assert is_on_disk()
    for _ in range(2):  # the second one replaces the file
        assert "Wrote" in run("backup", backup, *url)
    assert "has erased" in run("snapshot", "--erase", *url)
    assert not is_on_disk()
    assert run("dump", *url) == run("dump", backup)
    run("cache", "clear", "pages", "--yes", *url)
    assert "is in use by process" in run("inspect", data_dir, exit_code=1)

    server.kill()
    for path in (backup, data_dir):
        assert "checksums  correct" in run("inspect", path)
    run("release", "hold", "--data-dir", data_dir)
    data_dir.rename(laptop.folder / "old data")
    naming = ("--address", address) if start is start_member else ()
    assert "Restored" in run("restore", backup, "--data-dir", data_dir, *naming)
    start(laptop, address)
    with Client([address], timeout=60) as client:
        assert client.cache.namespace("pages").get("ключ") == VALUE
    assert run("cache", "get", "pages", "ключ", "--raw", *url) == VALUE.decode()


def test_the_other_commands_end_without_a_traceback(laptop):
    address = free_address()
    data_dir = laptop.folder / "my data"
    secret = laptop.folder / "my secret"
    run("secret", secret)
    assert "exists" in run("secret", secret, exit_code=1)
    assert run("secret", "--client", "--secret-file", secret).strip()
    for name in COMMANDS:
        assert "usage" in run("help", *name.split())

    member = start_member(laptop, address)
    failures = {
        "job run report": 1,
        "transfer": 3,
        "leave": 1,
        "remove n9": 1,
        "repair --from n9": 1,
    }
    failures |= {"kv get a": 1, "kv put a b": 4, "kv delete a": 4, "kv watch": 1}
    for line, exit_code in failures.items():
        output = run(*line.split(), "--url", f"http://{address}", exit_code=exit_code)
        assert output.count("\n") == 1
    member.kill()
    servers = laptop.folder / "servers.json"
    servers.write_text(json.dumps([{"id": address, "address": address}]))
    run("recover", "--data-dir", data_dir, "--servers", servers)
    assert run("migrate", data_dir, laptop.folder / "old.tar.gz", exit_code=1).count("\n") == 1


@pytest.mark.parametrize(
    "line",
    [
        "member shop:node",
        "member shop:node --listen {address}",
        "member --listen {address} -- celery worker",
        "member --listen {address} --watchdog 10s",
        "member --listen {address} --chdir .",
        "worker shop:node",
        "reload {pid}",
    ],
)
def test_what_needs_unix_is_refused_in_one_line(laptop, line):
    arguments = line.format(address=free_address(), pid=os.getpid()).split()
    [refusal] = run(*arguments, exit_code=1).splitlines()
    assert "cannot run on Windows. Use WSL" in refusal


def test_a_reader_that_has_ended_causes_no_traceback(laptop):
    program = "import sys, rafthttp.cli; sys.stdin.read(); rafthttp.cli.main(['secret'])"
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", program], **pipes) as command:  # noqa: TID251
        command.stdout.close()
        command.stdin.close()
        assert command.stderr.read() == b""
    assert command.returncode == 1


def test_an_open_snapshot_stays_readable_and_is_removed_later(laptop):
    store = FileSnapshotStore(laptop.folder, retain=1)

    def take(index):
        sink = store.create(index, 1, Configuration(()), 1)
        sink.write(VALUE)
        sink.close()
        return sink.id

    with store.open(take(1))[1] as file:
        take(2)
        newest = take(3)
        # Wine renames the directory, and refuses only to delete the file.
        with pytest.raises(StorageError, match=r"is still being read|could not be removed"):
            store.erase_older_than(newest)
        assert file.read() == VALUE
    store.erase_older_than(newest)
    assert [path.name for path in laptop.folder.iterdir()] == [newest]
