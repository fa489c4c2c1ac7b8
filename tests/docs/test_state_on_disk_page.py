"""The page "Keep the state on disk", and what it says of `examples/sqlite_service.py`."""

import io
import json
import shutil
import signal
import sqlite3
from contextlib import asynccontextmanager, closing
from textwrap import indent
from types import SimpleNamespace

import httpx
import pytest

from harness.pages import ROOT, Terminal, block, run_python
from rafthttp import Config, ReplicaFailedError
from rafthttp.testing import Cluster

PAGE = "docs/embed/state-on-disk.md"
EXAMPLE = ROOT / "examples" / "sqlite_service.py"


@pytest.fixture
def load(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_DATA_DIR", str(tmp_path / "data"))

    @asynccontextmanager
    async def load_example():
        example = await run_python(EXAMPLE.read_text("utf-8"))
        with closing(example.ledger):
            yield example

    return load_example


def book(ledger, note="", **amounts):
    rows = [{"account": name, "cents": cents, "note": note} for name, cents in amounts.items()]
    return ledger.apply(SimpleNamespace(data=json.dumps(["book", rows])))


def accounts(ledger, table="entries"):
    return [row["account"] for row in ledger.select(f"SELECT account FROM {table}")]


@pytest.mark.slow
async def test_the_example_reads_its_own_file_after_a_link_is_moved(load, tmp_path):
    link = tmp_path / "data"
    (tmp_path / "one").mkdir()
    link.symlink_to("one")
    async with load() as example:
        shutil.copytree(tmp_path / "one", tmp_path / "two")
        link.unlink()
        link.symlink_to("two")
        book(example.ledger, ann=5)
        example.ledger.end_batch()
        assert accounts(example.ledger) == ["ann"]


def test_the_methods_of_the_page_are_those_of_the_example():
    for method in block(PAGE, "def store_position").split("\n\n\n"):
        assert indent(method, "    ") in EXAMPLE.read_text("utf-8")


def test_the_snapshot_of_the_page_is_that_of_the_example():
    assert block(PAGE, "def persist") in EXAMPLE.read_text("utf-8")


@pytest.mark.slow
async def test_founders_and_a_new_member_have_the_rows_of_an_existing_database(
    load, tmp_path, caplog
):
    with closing(sqlite3.connect(tmp_path / "existing.sqlite")) as existing:
        existing.executescript(
            "CREATE TABLE balances (account TEXT PRIMARY KEY, cents INTEGER);"
            " INSERT INTO balances VALUES ('ann', 5)"
        )
    with Terminal(tmp_path) as terminal:
        terminal.run(block(PAGE, "existing.sqlite"))

    def open_ledger(directory):
        if len(cluster.fsms) < len(cluster.ids):
            shutil.copytree(tmp_path / "ledger", directory, dirs_exist_ok=True)
        return example.Ledger(directory)

    async with load() as example:
        cluster = Cluster(open_ledger, on_disk=True, config=Config("any"))
        async with cluster:
            leader = await cluster.leader()
            await cluster.start("n4")
            await leader.add_nonvoter("n4", cluster.address("n4"))
            await cluster.converged()
            assert [accounts(fsm, "balances") for fsm in cluster.fsms.values()] == 4 * [["ann"]]
    assert "different bytes" not in caplog.text


@pytest.mark.parametrize("page_size", [1024, 8192])
@pytest.mark.parametrize("is_sender", [True, False])
async def test_a_snapshot_fits_a_file_with_another_page_size(load, tmp_path, page_size, is_sender):
    (tmp_path / "other").mkdir()
    with closing(sqlite3.connect(tmp_path / "other" / "ledger.sqlite")) as existing:
        existing.executescript(f"PRAGMA page_size = {page_size}; CREATE TABLE old (id)")
    async with load() as example:
        with closing(example.Ledger(tmp_path / "other")) as other:
            sender, receiver = (other, example.ledger) if is_sender else (example.ledger, other)
            book(sender, ann=5)
            sender.end_batch()
            sink = io.BytesIO()
            snapshot = sender.snapshot()
            snapshot.persist(sink)
            snapshot.release()
            receiver.restore(io.BytesIO(sink.getvalue()))
            assert accounts(receiver) == ["ann"]


async def test_a_snapshot_of_an_earlier_release_leaves_the_newer_tables(load):
    async with load() as example:
        sink = io.BytesIO()
        snapshot = example.ledger.snapshot()
        snapshot.persist(sink)
        snapshot.release()
        example.SETUP += "CREATE TABLE IF NOT EXISTS customers (name TEXT);"
        example.ledger.writer.executescript(example.SETUP)
        example.ledger.restore(io.BytesIO(sink.getvalue()))
        assert example.ledger.select("SELECT * FROM customers") == []


@pytest.mark.slow
async def test_a_founder_builds_an_existing_database_again(load, tmp_path):
    def open_ledger(directory):
        directories.append(directory)
        ledger = example.Ledger(directory)
        if len(directories) == 1:
            book(ledger, ann=5)
            ledger.end_batch()
        return ledger

    directories = []
    async with load() as example:
        cluster = Cluster(open_ledger, size=1, on_disk=True, config=Config("any"))
        async with cluster:
            row = {"account": "bob", "cents": 1, "note": ""}
            await (await cluster.leader()).apply(example.encode("book", [row]))
            await cluster.stop("n1")
            for path in directories[0].glob("ledger.sqlite*"):
                path.unlink()
            await cluster.start("n1")
            await (await cluster.leader()).barrier()
            assert accounts(cluster.fsms["n1"]) == ["ann", "bob"]


async def test_readers_see_a_whole_batch_without_its_refused_command(load):
    async with load() as example:
        ledger = example.ledger
        assert book(ledger, ann=5)
        assert not book(ledger, bob=6, ann=-6)
        assert book(ledger, eve=1)
        assert accounts(ledger) == []
        ledger.end_batch()
        assert accounts(ledger) == accounts(ledger, "balances") == ["ann", "eve"]


async def test_a_full_disk_and_an_unknown_command_are_no_refusals(load):
    async with load() as example:
        example.ledger.writer.execute("PRAGMA max_page_count = 1")
        with pytest.raises(sqlite3.OperationalError, match="disk is full"):
            book(example.ledger, note="x" * 10_000, ann=5)
        with pytest.raises(ReplicaFailedError, match="newer release"):
            example.ledger.apply(SimpleNamespace(data=example.encode("close", [])))


async def test_a_statement_that_undoes_its_whole_batch_stops_the_member(load):
    async with load() as example:
        example.STATEMENTS["book"] = ["INSERT OR ROLLBACK INTO balances VALUES (:account, :cents)"]
        assert book(example.ledger, ann=5)
        with pytest.raises(ReplicaFailedError, match="undone earlier commands"):
            book(example.ledger, bob=-5)


async def test_a_snapshot_has_no_later_command_and_no_copy_is_left(load, tmp_path):
    leftover = tmp_path / "data/ledger.scratch/killed/outgoing.sqlite"
    leftover.parent.mkdir(parents=True)
    leftover.touch()
    async with load() as example:
        ledger = example.ledger
        book(ledger, ann=5)
        ledger.end_batch()
        snapshot = ledger.snapshot()
        book(ledger, bob=5)
        ledger.end_batch()
        sink = io.BytesIO()
        snapshot.persist(sink)
        snapshot.release()
        for no_ledger in (b"", b"{}" * 100):
            with pytest.raises(sqlite3.DatabaseError):
                ledger.restore(io.BytesIO(no_ledger))
        assert accounts(ledger) == ["ann", "bob"]
        overlapping = ledger.snapshot()
        ledger.restore(io.BytesIO(sink.getvalue()))
        assert accounts(ledger) == ["ann"]
        sink = io.BytesIO()
        overlapping.persist(sink)
        overlapping.release()
        ledger.restore(io.BytesIO(sink.getvalue()))
        assert accounts(ledger) == ["ann", "bob"]
        assert list(ledger.scratch.iterdir()) == []


BAD_BODIES = [
    b"",
    b"[",
    b"[]",
    b"\xff",
    b"[" * 5000,
    b'{"account": "ann", "cents": 1}',
    b'[{"account": "", "cents": 1}]',
    b'[{"account": "ann", "cents": 1.5}]',
    b'[{"account": "ann", "cents": NaN}]',
    b'[{"account": "ann", "cents": 9223372036854775808}]',
    b'[{"account": "ann", "cents": 1, "notes": ""}]',
    rb'[{"account": "\ud800", "cents": 1}]',
    rb'[{"account": "ann", "cents": 1, "note": "\ud800"}]',
    rb'[{"account": "ann", "cents": 1, "\ud800": 1}]',
]


@pytest.mark.slow
async def test_bad_input_is_refused_and_the_member_goes_on(load):
    async with (
        load() as example,
        example.node,
        httpx.AsyncClient(transport=httpx.ASGITransport(example.app), base_url="http://a") as http,
    ):

        async def post(key, **body):
            headers = {"Idempotency-Key": key, "Content-Type": "application/json"}
            return (await http.post("/entries", headers=headers, **body)).status_code

        for body in BAD_BODIES:
            assert await post("1", content=body) in (400, 422), body
        name = "Zoë'); DROP TABLE entries; --\0/"
        deposit = [{"account": name, "cents": 5}]
        withdrawal = [{"account": name, "cents": -5}]
        assert await post("", json=deposit) == 422
        assert await post("1", json=withdrawal) == 409
        assert await post("2", json=deposit) == 204
        assert await post("1", json=withdrawal) == 409
        assert await post("2", json=withdrawal) == 422
        assert (await http.get("/balance", params={"account": name})).json() == 5
        assert accounts(example.ledger) == [name]


@pytest.mark.wide
def test_rafthttp_dev_runs_the_example():
    with Terminal(ROOT, {"service:app": "service:app --port 8000"}) as terminal:
        terminal.run(block(PAGE, "rafthttp dev"))
        terminal.servers[0].wait_for("Ctrl-C stops them.")
        terminal.run(block(PAGE, "account=bob"))


@pytest.mark.wide
def test_a_backup_a_restore_a_recovery_and_a_lost_file(tmp_path):
    shutil.copy(EXAMPLE, tmp_path)
    (tmp_path / "recover.py").write_text(block(PAGE, "recover_cluster"))
    deposit = """$ curl --fail 127.0.0.1:8000/entries -H 'Idempotency-Key: 2' \
        --json '[{"account": "ann", "cents": 7}]'"""
    read = "$ uvicorn sqlite_service:app\n$ curl '127.0.0.1:8000/balance?account=ann'\n507\n"
    with Terminal(tmp_path) as terminal:

        def run_and_kill(code):
            terminal.run(code, started=lambda: terminal.ready("127.0.0.1:8000"))
            terminal.servers[-1].stop(signal.SIGKILL)

        run_and_kill(block(PAGE, "rafthttp backup") + deposit)
        run_and_kill(block(PAGE, "rafthttp restore") + deposit)
        (tmp_path / "peers.json").write_text(terminal.local('["127.0.0.1:8000"]'))
        run_and_kill(f"$ python recover.py\n{read}")
        run_and_kill(f"$ rm ledger/ledger.sqlite*\n{read}")
