"""A ledger that may be larger than memory: each member keeps it in an SQLite file.

Start three members in this directory:

    rafthttp dev sqlite_service:app

Write on one, and read on another:

    curl 127.0.0.1:8000/entries -H 'Idempotency-Key: 1' --json '[{"account": "ann", "cents": 5}]'
    curl 127.0.0.1:8001/balance?account=ann

docs/embed/state-on-disk.md explains the program.
"""

import asyncio
import json
import os
import shutil
import sqlite3
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated, Any, BinaryIO

from fastapi import Body, FastAPI, Header, HTTPException, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from pydantic import BaseModel, Field

from rafthttp import FSM, CommandError, Log, Node, ReplicaFailedError, SessionFSM

SETUP = """
PRAGMA journal_mode = WAL;    -- readers and the writer do not wait for each other
PRAGMA synchronous = NORMAL;  -- the member applies again what a power cut loses
PRAGMA checkpoint_fullfsync = ON;  -- on macOS, a power cut could otherwise damage the file
PRAGMA journal_size_limit = 16000000;
CREATE TABLE IF NOT EXISTS raft (id INTEGER PRIMARY KEY, position TEXT);
CREATE TABLE IF NOT EXISTS entries (id INTEGER PRIMARY KEY, account TEXT, cents INTEGER, note TEXT);
CREATE TABLE IF NOT EXISTS balances (
    account TEXT PRIMARY KEY,
    cents INTEGER CHECK (cents BETWEEN 0 AND 1e15)
);
"""

# The log has only these names. Add new ones, but never change what a name does.
STATEMENTS = {
    "book": [
        "INSERT INTO entries (account, cents, note) VALUES (:account, :cents, :note)",
        "INSERT OR IGNORE INTO balances VALUES (:account, 0)",
        "UPDATE balances SET cents = cents + :cents WHERE account = :account",
    ],
    "index": ["CREATE INDEX IF NOT EXISTS entries_by_account ON entries (account)"],
}

CHUNK_BYTES = 1 << 20


def connect(path: Path) -> sqlite3.Connection:
    """Open a connection that begins no transaction by itself, and may pass between threads."""
    return sqlite3.connect(path, isolation_level=None, check_same_thread=False)


def set_page_size(database: sqlite3.Connection, page_size: int) -> None:
    """Rewrite a database if it has another page size: `backup` cannot change that of a WAL file."""
    if database.execute("PRAGMA page_size").fetchone()[0] != page_size:
        database.executescript(
            f"PRAGMA journal_mode = OFF; PRAGMA page_size = {page_size:d}; VACUUM"
        )


class LedgerSnapshot:
    """An open read transaction, which does not see later commands."""

    def __init__(self, path: Path, scratch: Path) -> None:
        self.scratch = scratch
        self.reader = connect(path)
        self.reader.execute("BEGIN")
        self.reader.execute("SELECT * FROM raft").fetchall()  # the first read fixes what it sees

    def persist(self, sink: BinaryIO) -> None:
        with TemporaryDirectory(dir=self.scratch) as directory:
            path = Path(directory, "outgoing.sqlite")
            with closing(connect(path)) as copy:
                copy.execute("PRAGMA synchronous = OFF")  # the member flushes the snapshot
                self.reader.backup(copy)
            with path.open("rb") as file:
                shutil.copyfileobj(file, sink, CHUNK_BYTES)

    def release(self) -> None:
        self.reader.close()


class Ledger(FSM):
    """The state machine. One transaction has a batch of commands, and the position after them."""

    blocking = True

    def __init__(self, directory: Path) -> None:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        directory = directory.resolve()  # readers must find this file after a link is moved
        self.path = directory / "ledger.sqlite"
        self.scratch = directory / "ledger.scratch"
        shutil.rmtree(self.scratch, ignore_errors=True)  # the copies of a process that was killed
        self.scratch.mkdir()
        self.writer = connect(self.path)
        self.writer.executescript(SETUP)

    def apply(self, log: Log) -> bool:
        """Run a command, and return whether the constraints allowed it."""
        name, rows = json.loads(log.data)
        if name not in STATEMENTS:
            raise ReplicaFailedError(f"the command {name!r} needs a newer release of this program")
        try:
            with self.savepoint():
                for statement in STATEMENTS[name]:
                    for row in rows:
                        self.writer.execute(statement, row)
        except sqlite3.IntegrityError as error:
            if not self.writer.in_transaction:  # as after OR ROLLBACK, which no statement may have
                raise ReplicaFailedError(f"{name!r} has undone earlier commands") from error
            return False
        return True

    def store_position(self, position: str) -> None:
        self.begin()
        self.writer.execute("REPLACE INTO raft VALUES (1, ?)", (position,))

    def end_batch(self) -> None:
        self.writer.commit()

    def stored_position(self) -> str | None:
        row = self.writer.execute("SELECT position FROM raft").fetchone()
        return row[0] if row else None

    def snapshot(self) -> LedgerSnapshot:
        return LedgerSnapshot(self.path, self.scratch)

    def restore(self, source: BinaryIO) -> None:
        with TemporaryDirectory(dir=self.scratch) as directory:
            path = Path(directory, "incoming.sqlite")
            with path.open("wb") as file:
                shutil.copyfileobj(source, file, CHUNK_BYTES)
            with closing(connect(path)) as copy:
                copy.execute("SELECT * FROM balances LIMIT 0")  # raises unless this is a ledger
                page_size = self.writer.execute("PRAGMA page_size").fetchone()[0]
                set_page_size(copy, page_size)
                copy.backup(self.writer)  # one transaction: readers see the old state or the new
        self.writer.executescript(SETUP)  # an earlier release may have had fewer tables

    def close(self) -> None:
        self.writer.close()

    def begin(self) -> None:
        if not self.writer.in_transaction:
            self.writer.execute("BEGIN IMMEDIATE")

    @contextmanager
    def savepoint(self) -> Generator[None]:
        """Undo a command that raises, and keep the earlier commands of its batch."""
        self.begin()
        self.writer.execute("SAVEPOINT command")
        try:
            yield
        except Exception:
            # On a full disk, SQLite may have ended the transaction. That error must not be hidden.
            if self.writer.in_transaction:
                self.writer.execute("ROLLBACK TO command")
                self.writer.execute("RELEASE command")
            raise
        self.writer.execute("RELEASE command")

    def select(self, query: str, *values: object) -> list[dict[str, Any]]:
        """Read on a new connection, which sees no part of a batch that is being applied."""
        with closing(connect(self.path)) as reader:
            reader.row_factory = sqlite3.Row
            return [dict(row) for row in reader.execute(query, values)]


class Entry(BaseModel, extra="forbid"):
    account: str = Field(min_length=1, max_length=100)
    cents: int = Field(ge=-(10**12), le=10**12)
    note: str = Field(default="", max_length=4000)


if not os.environ.get("RAFTHTTP_DATA_DIR"):
    raise SystemExit("Set RAFTHTTP_DATA_DIR, or run `rafthttp dev sqlite_service:app`")
data_dir = Path(os.path.expandvars(os.environ["RAFTHTTP_DATA_DIR"].strip(" '\""))).expanduser()
ledger = Ledger(data_dir)
node = Node(SessionFSM(ledger), data_dir=data_dir)
app = node.mount(FastAPI())


def encode(name: str, rows: list[dict[str, Any]]) -> bytes:
    return json.dumps([name, rows], ensure_ascii=False).encode()


@app.post("/entries", status_code=204)
async def book(
    entries: Annotated[list[Entry], Body(min_length=1, max_length=250)],
    idempotency_key: Annotated[str, Header(min_length=1)],
) -> None:
    """Book all entries or none. After 503 or 504, repeat the request with the same key."""
    command = encode("book", [entry.model_dump() for entry in entries])
    try:
        is_booked = await node.apply(command, request_id=idempotency_key, request_payload=command)
    except CommandError as error:
        raise HTTPException(410, str(error)) from error
    if not is_booked:
        raise HTTPException(409, "a balance would be negative or too large")


@app.put("/index", status_code=204)
async def create_index() -> None:
    """Make `GET /entries` fast. In a large ledger, this command takes long."""
    await node.apply(encode("index", [{}]), timeout=600)


@app.get("/balance")
async def balance(account: str) -> int:
    await node.linearizable()
    query = "SELECT cents FROM balances WHERE account = ?"
    rows = await asyncio.to_thread(ledger.select, query, account)
    return rows[0]["cents"] if rows else 0


@app.get("/entries")
async def newest_entries(account: str) -> list[dict[str, Any]]:
    await node.linearizable()
    query = "SELECT id, cents, note FROM entries WHERE account = ? ORDER BY id DESC LIMIT 100"
    return await asyncio.to_thread(ledger.select, query, account)


@app.exception_handler(RequestValidationError)
async def refuse_input(_: Request, error: RequestValidationError) -> JSONResponse:
    """Leave the input out of the answer. FastAPI repeats it, and fails on values such as NaN."""
    problems = [{"loc": problem["loc"], "msg": problem["msg"]} for problem in error.errors()]
    return JSONResponse({"detail": problems}, 422)
