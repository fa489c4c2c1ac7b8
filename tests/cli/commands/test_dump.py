"""`rafthttp dump` with backups, with a running cluster, and with what people get wrong."""

import asyncio
import io
import os
import subprocess
import sys
import tempfile
from types import SimpleNamespace

import pytest

from harness.processes.program import Program
from harness.servers.typed_nodes import TypedNodes
from harness.state.backups import save_backup
from harness.state.dumps import member_with, parse_strictly
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import StateMachine, cli, command


class Shop(StateMachine):
    orders: list[str]
    count: int
    password: str | None = None

    @command
    def place(self, item: str) -> None:
        self.orders.append(item)


def snapshot(machine=Shop, **fields):
    return member_with(machine, **fields).snapshot().getvalue()


@pytest.fixture
def backup(tmp_path):
    return save_backup(tmp_path / "backup", snapshot(orders=["tea"], password="made-up"))


@pytest.fixture
def dump(capsys):
    def run(*arguments):
        capsys.readouterr()
        code = cli.run(["dump", *map(str, arguments)])
        return (code, *capsys.readouterr())

    return run


def test_secrets_are_masked_with_a_notice_unless_asked_for(dump, backup):
    code, output, notice = dump(backup)
    assert (code, parse_strictly(output)) == (0, {"orders": ["tea"], "count": 0, "password": "***"})
    assert "--raw" in notice
    code, output, notice = dump(backup, "--raw")
    assert (code, parse_strictly(output)["password"], notice) == (0, "made-up", "")


@pytest.mark.parametrize(
    "flags",
    [
        ["--field", "count", "--field", "orders"],
        ["--field=.orders, .count"],
        ["--field", "orders,count,orders"],
    ],
)
def test_fields_can_be_chosen(dump, backup, flags):
    code, output, notice = dump(backup, *flags)
    assert (code, parse_strictly(output), notice) == (0, {"orders": ["tea"], "count": 0}, "")


def test_a_backup_comes_from_stdin(dump, backup, monkeypatch):
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(backup.read_bytes())))
    assert parse_strictly(dump("-")[1])["orders"] == ["tea"]


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        (["--field", "order"], "no field 'order'. Its fields are orders, count, password"),
        (["--url", "http://127.0.0.1:1"], "either FILE or --url"),
        (["--stale"], "either FILE or --stale"),
    ],
)
def test_a_wrong_flag_is_explained(dump, backup, flags, text):
    code, output, error = dump(backup, *flags)
    assert (code, output) == (2, "")
    assert text in error


def test_a_url_in_place_of_the_file_is_explained(dump):
    assert dump("http://127.0.0.1:1") == (2, "", "rafthttp: FILE is a URL: write --url before it\n")


def test_a_member_without_an_application_has_no_fields(dump, tmp_path):
    code, output, notice = dump(save_backup(tmp_path / "backup", snapshot(StateMachine)))
    assert (code, output) == (0, "{}\n")
    assert "no fields of an application" in notice


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (lambda _: b"the bytes of an FSM", "An FSM writes its own bytes"),
        (lambda _: b"", "An FSM writes its own bytes"),
        (lambda data: data[:6] + b"\x09" + data[7:], "format 9 of a later raft-http"),
        (lambda data: data[:-20], "the snapshot is incomplete"),
        (lambda data: data[:10], "the snapshot is incomplete"),
    ],
)
def test_a_state_that_cannot_be_shown_is_refused(dump, tmp_path, change, text):
    code, output, error = dump(save_backup(tmp_path / "backup", change(snapshot())))
    assert (code, output) == (1, "")
    assert text in error


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (lambda data: data[:-5], "cut short"),
        (lambda data: data[: len(data) // 2], "cut short"),
        (lambda data: data[:-6] + bytes([data[-6] ^ 1]) + data[-5:], "damaged"),
        (lambda _: b"{}", "is no backup"),
    ],
)
def test_a_damaged_file_gives_no_output(dump, backup, change, text):
    backup.write_bytes(change(backup.read_bytes()))
    code, output, error = dump(backup)
    assert (code, output) == (1, "")
    assert text in error
    assert str(backup) in error


def test_a_missing_file_is_named(dump, tmp_path):
    assert dump(tmp_path / "none")[2].startswith(f"rafthttp: cannot read {tmp_path / 'none'}")


def test_an_unwritable_temporary_file_is_not_blamed_on_the_backup(dump, backup, monkeypatch):
    monkeypatch.setattr(tempfile, "TemporaryFile", lambda **_: open(os.devnull, "rb", buffering=0))  # noqa: SIM115 - the command closes it
    code, _, error = dump(backup)
    assert code == 1
    assert "Set TMPDIR" in error


@pytest.mark.wide
def test_a_reader_that_has_ended_causes_no_error_text(backup):
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "wb") as pipe:
        done = Program.run(
            [sys.executable, "-m", "rafthttp", "dump", str(backup)],
            stdout=pipe,
            stderr=subprocess.PIPE,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
    assert (done.returncode, done.stderr) == (1, b"")


@pytest.mark.slow
@pytest.mark.parametrize("flags", [[], ["--stale"]])
async def test_a_cluster_is_dumped_and_no_file_stays(dump, tmp_path, monkeypatch, flags):
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    async with TypedNodes(tmp_path, Shop, 1) as nodes:
        node = nodes.running[0]
        await node.call(Shop.place, "tea")
        monkeypatch.setattr(tempfile, "tempdir", str(scratch))
        monkeypatch.chdir(scratch)
        member = ("--url", node.address, "--secret-file", tmp_path / "secret")
        code, output, _ = await asyncio.to_thread(dump, *member, *flags)
    assert (code, parse_strictly(output)["orders"]) == (0, ["tea"])
    assert not list(scratch.iterdir())
