"""No way to pass an argument drops its fields, or puts stars in place of its secret."""

import asyncio
from functools import partial
from typing import Any

import pytest
from pydantic import BaseModel, SecretStr

from harness.waiting import until
from rafthttp import AsyncClient, Client, Node, StateMachine, command, query
from rafthttp.features.queues.broadcast_values import build_value_reader, write_broadcast


class Payment(BaseModel):
    cents: int


class Transfer(Payment):
    account: str


class Login(BaseModel):
    password: SecretStr


TRANSFER = Transfer(cents=5, account="12")
LOGIN = Login(password="made-up")


class Shop(StateMachine):
    count: int

    @command
    def pay(self, payment: Payment, note: Any = None) -> None:
        self.count += 1

    @query
    def check(self, payment: Payment, note: Any = None) -> None: ...


@pytest.mark.slow
async def test_every_caller_raises_before_it_sends():
    node = Node(Shop)

    @node.task
    async def book(payment: Payment, note: Any = None) -> None: ...

    async with node, AsyncClient(node) as client:
        with Client(node) as blocking:
            senders = [
                partial(asyncio.to_thread, blocking.call, Shop.pay),
                partial(asyncio.to_thread, blocking.enqueue, book),
            ]
            for caller in (node, client):
                senders += [
                    partial(caller.call, Shop.pay),
                    partial(caller.call, Shop.check),
                    partial(caller.call_once, "key", Shop.pay),
                    partial(caller.enqueue, book),
                ]
            for send in senders:
                with pytest.raises(TypeError, match="would lose account"):
                    await send(TRANSFER)
                with pytest.raises(TypeError, match="in place of a secret"):
                    await send(Payment(cents=5), LOGIN)
        assert (await node.read()).count == 0


class Bank(StateMachine):
    @command
    def order(self, transfer: Transfer, login: Login) -> None:
        self.enqueue("book", transfer)
        self.enqueue("log_in", login)


@pytest.mark.slow
async def test_a_task_of_a_command_waits_whole_until_its_annotation_has_room(tmp_path, caplog):
    node, got = Node(Bank, data_dir=tmp_path), []

    def declare(node, payment_type, login_type):
        @node.task
        async def book(payment: payment_type) -> None:
            got.append(payment)

        @node.task
        async def log_in(login: login_type) -> None:
            got.append(login)

    declare(node, Payment, Any)
    async with node:
        await node.call(Bank.order, TRANSFER, LOGIN)
        texts = ("would lose account", "in place of a secret")
        await until(lambda: all(text in caplog.text for text in texts), "both refusals")
    assert got == []

    node = Node(Bank, data_dir=tmp_path)
    declare(node, Transfer, Login)
    async with node:
        await until(lambda: len(got) == 2, "both runs")
    assert got in ([TRANSFER, LOGIN], [LOGIN, TRANSFER])


async def test_a_stored_task_runs_without_the_further_keys_of_its_dictionary():
    class Till(StateMachine):
        @command
        def order(self) -> None:
            self.enqueue("book", {"cents": 5, "remark": "no parameter has room for this"})

    node, got = Node(Till), []

    @node.task
    async def book(payment: Payment) -> None:
        got.append(payment)

    async with node:
        await node.call(Till.order)
        await until(lambda: got == [Payment(cents=5)], "the run")


def test_a_broadcast_keeps_a_subclass_and_a_secret():
    body = write_broadcast([TRANSFER, LOGIN])
    assert build_value_reader(list[Payment | Transfer | Login])(body) == [TRANSFER, LOGIN]


def test_a_subscriber_never_gets_a_subclass_as_its_base():
    with pytest.raises(TypeError, match="no class Transfer"):
        build_value_reader(Payment)(write_broadcast(TRANSFER))


def test_a_subscriber_may_read_fewer_keys_than_were_published():
    body = write_broadcast({"cents": 5, "account": "12"})
    assert build_value_reader(Payment)(body) == Payment(cents=5)
