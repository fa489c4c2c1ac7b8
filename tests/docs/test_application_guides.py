"""The sections of the page on shared state about modules and a database."""

from contextlib import asynccontextmanager

import pytest
from fastapi import FastAPI

from harness.pages import block, run_python
from harness.servers.endpoints import uvicorn_server
from harness.waiting import until
from rafthttp import Node, StateMachine, command

PAGE = "docs/state/shared-state.md"


async def open_theatre(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    page = await run_python(block(PAGE, "def record_sale") + block(PAGE, "def refund"))
    page.create_tables()
    return page


def rows(page, table):
    with page.transaction() as database:
        return database.execute(f"select * from {table}").fetchall()


@pytest.mark.slow
async def test_a_booking_gets_one_row_although_its_task_runs_twice(tmp_path, monkeypatch):
    theatre = await open_theatre(tmp_path, monkeypatch)
    async with theatre.node as node:
        await node.call(theatre.Seats.book, "A1", "ann")
        await until(lambda: rows(theatre, "sales"))
    (sale,) = rows(theatre, "sales")
    assert sale[1:] == ("A1", "ann")
    theatre.record_sale(*sale)
    assert rows(theatre, "sales") == [sale]


@pytest.mark.wide
async def test_a_row_of_the_outbox_frees_its_seat_once(tmp_path, monkeypatch):
    theatre = await open_theatre(tmp_path, monkeypatch)
    async with theatre.node as node:
        await node.call(theatre.Seats.book, "A1", "ann")
        with theatre.transaction() as database:  # keeps what a crash would have left
            database.execute("create table sent (id, seat)")
            database.execute(
                "create trigger keep after delete on outbox"
                " begin insert into sent values (old.id, old.seat); end"
            )
        theatre.refund("A1")
        await until(lambda: not rows(theatre, "outbox"))
        await node.call(theatre.Seats.book, "A1", "bob")
        with theatre.transaction() as database:
            database.execute("insert into outbox select * from sent")
        await until(lambda: len(rows(theatre, "sent")) == 2)
        assert (await node.read()).taken == {"A1": "bob"}


@pytest.mark.slow
async def test_a_field_and_its_command_can_move_to_a_base_class(tmp_path):
    class Shop(StateMachine):
        orders: list[str]
        counts: dict[str, int]

        @command
        def restock(self, item: str, count: int) -> None:
            self.counts[item] = count

    async with Node(Shop, data_dir=tmp_path) as node:
        await node.call(Shop.restock, "tea", 1)
    page = await run_python(block(PAGE, "class Stock"))
    moved = type("Shop", (page.Stock,), {"__annotations__": {"orders": list[str]}})
    async with Node(moved, data_dir=tmp_path) as node:
        await node.call(moved.restock, "tea", 2)
        assert (await node.read()).counts == {"tea": 3}


async def test_the_startup_code_of_a_single_member_takes_a_lock():
    node, fences = Node(), []

    @asynccontextmanager
    async def lifespan(_):
        async with node.lock("set-up") as lock:
            fences.append(lock.fence)
        yield

    async with uvicorn_server(node.mount(FastAPI(lifespan=lifespan)), "auto", lifespan="on"):
        assert len(fences) == 1
