"""`Node(Seats)`: typed calls and reads on every node, and in mounted applications."""

import asyncio
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated, Any, assert_type

import httpx
import pytest
from fastapi import Depends, FastAPI, HTTPException, WebSocket

from harness.servers.error_ids import fields
from harness.servers.typed_nodes import TypedNodes
from rafthttp import (
    FSM,
    BytesSnapshot,
    ConfigError,
    Log,
    Node,
    Outcome,
    RaftError,
    RequestReusedError,
    ShutdownError,
    StateMachine,
    TimedOutError,
    command,
    query,
)


class Seats(StateMachine):
    taken: dict[int, str]
    calls: int

    @command
    def book(self, seat: int, *, by: str) -> int:
        if seat in self.taken:
            raise HTTPException(409, f"{seat} is taken")
        self.taken[seat] = by
        return len(self.taken)

    @command
    def count(self) -> int:
        self.calls += 1
        return self.calls

    @query
    def of(self, user: str) -> list[int]:
        return [seat for seat, by in self.taken.items() if by == user]

    @query
    def everything(self) -> dict[int, str]:
        return self.taken


class Bytes(FSM):
    def apply(self, log: Log) -> None: ...

    def snapshot(self) -> BytesSnapshot:
        return BytesSnapshot(b"")

    def restore(self, source: object) -> None: ...


@pytest.mark.usefixtures("both_modes")
async def test_every_node_calls_reads_and_gets_exceptions_as_themselves(tmp_path: Path) -> None:
    async with TypedNodes(tmp_path, Seats) as nodes:
        for number, node in nodes.running.items():
            booked = assert_type(await node.call(Seats.book, number, by="ada"), int)
            assert booked == number + 1
            other = nodes.running[(number + 1) % 3]
            state = assert_type(await other.read(), Seats)
            assert state.taken == other.state.taken
            assert state.taken[number] == "ada"
            assert await other.call(Seats.of, "ada") == list(range(number + 1))
            with pytest.raises(HTTPException, match="0 is taken") as caught:
                await node.call(Seats.book, 0, by="bob")
            assert caught.value.status_code == 409


@pytest.mark.wide
async def test_each_call_is_applied_once_while_leaders_come_and_go(tmp_path: Path) -> None:
    async with TypedNodes(tmp_path, Seats) as nodes:
        answers: list[int] = []
        is_over = False

        async def count(number: int) -> None:
            while not is_over:
                if number not in nodes.running:
                    await asyncio.sleep(0.001)
                    continue
                try:
                    answers.append(await nodes.running[number].call(Seats.count))
                except ShutdownError as error:
                    if error.outcome is Outcome.UNKNOWN:  # counted or not
                        answers.append(0)

        async with asyncio.TaskGroup() as tasks:
            for number in range(3):
                tasks.create_task(count(number))
            for _ in range(3):
                leader = nodes.leader
                await nodes.stop(leader)
                await nodes.start(leader)
                await nodes.running[leader].call(Seats.count)
            is_over = True
        total = (await nodes.running[0].read()).calls
        known = [answer for answer in answers if answer]
        assert len(known) == len(set(known)), "two calls had the same answer"
        assert len(known) + 3 <= total <= len(answers) + 3


@pytest.mark.wide
@pytest.mark.usefixtures("both_modes")
async def test_a_request_with_a_key_is_applied_once_and_answered_again(tmp_path: Path) -> None:
    async with TypedNodes(tmp_path, Seats) as nodes:
        for node in nodes.running.values():
            assert await node.call_once("ada/17", Seats.book, 3, by="ada") == 1
            with pytest.raises(RequestReusedError):
                await node.call_once("ada/17", Seats.book, 4, by="ada")
            with pytest.raises(HTTPException, match="3 is taken"):
                await node.call_once("bob/1", Seats.book, 3, by="bob")
        assert (await nodes.running[0].read()).taken == {3: "ada"}


@pytest.mark.usefixtures("both_modes")
async def test_the_result_of_a_query_is_a_copy() -> None:
    async with Node(Seats) as node:
        await node.call(Seats.book, 1, by="ada")
        found = await node.call(Seats.everything)
        found.clear()
        assert node.state.taken == {1: "ada"}


@pytest.fixture
def test_client() -> Iterator[Callable[[FastAPI], Any]]:
    """`TestClient`, whose import warns of the version of httpx."""
    with warnings.catch_warnings(action="ignore"):
        from fastapi.testclient import TestClient

        yield TestClient


def test_a_mounted_application_needs_nothing_else_in_a_test(
    test_client: Callable[[FastAPI], Any],
) -> None:
    node = Node(Seats)
    app = node.mount(FastAPI())

    @app.post("/seats/{seat}")
    async def book(seat: int, by: str) -> int:
        return await node.call(Seats.book, seat, by=by)

    @app.get("/seats")
    async def seats(state: Annotated[Seats, Depends(node.read)]) -> dict[int, str]:
        return state.taken

    with test_client(app) as client:
        assert client.post("/seats/3?by=ada").json() == 1
        refused = client.post("/seats/3?by=bob")
        assert (refused.status_code, refused.json()) == (409, {"detail": "3 is taken"})
        assert client.get("/seats").json() == {"3": "ada"}


async def test_a_mounted_application_answers_503_or_504_to_a_raft_error(
    test_client: Callable[[FastAPI], Any],
) -> None:
    node = Node(Seats)
    app = node.mount(FastAPI())

    @app.get("/definite")
    async def definite() -> None:
        await node.read()

    await node.stop()  # so that no request starts it

    @app.get("/unknown")
    async def unknown() -> None:
        raise TimedOutError("no answer in time")

    @app.websocket("/live")
    async def live(_: WebSocket) -> None:
        raise TimedOutError("no answer in time")

    transport = httpx.ASGITransport(app)
    async with httpx.AsyncClient(transport=transport, base_url="http://app") as client:
        answer = await client.get("/definite")
        assert (answer.status_code, answer.json()["outcome"]) == (503, "definite")
        answer = await client.get("/unknown")
        assert answer.status_code == 504
        assert answer.json() == fields(answer.text, "unknown")
    sockets = test_client(app)
    with pytest.raises(TimedOutError), sockets.websocket_connect("/live"):
        pass


async def test_an_application_keeps_its_own_answer_to_errors() -> None:
    app = FastAPI()

    @app.exception_handler(RaftError)
    async def handle(*_: object) -> None: ...

    handlers = dict(app.exception_handlers)
    Node(Seats).mount(app)
    assert app.exception_handlers == handlers


async def test_wrong_use_is_refused_with_a_sentence_that_says_what_to_write() -> None:
    async with Node(Seats) as node:
        with pytest.raises(RuntimeError, match=r"await node.call\(Seats.book, ...\)"):
            node.state.book(3, by="ada")
        with pytest.raises(TypeError, match=r"Seats.book\(\): missing a required .*: 'by'"):
            await node.call(Seats.book, 3)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
        with pytest.raises(TypeError, match="Expected `int`, got `str`"):
            await node.call(Seats.book, "3", by="ada")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
        assert node.state.taken == {}
    with pytest.raises(ConfigError, match=r"pass the class: Node\(Seats\), not Node\(Seats\(\)\)"):
        Node(Seats())
    with pytest.raises(TypeError, match="an FSM gets its commands from apply"):
        await Node(Bytes()).call(Bytes.snapshot)


@pytest.mark.usefixtures("both_modes")
async def test_a_first_call_without_a_leader_does_not_blame_the_release(tmp_path: Path) -> None:
    members = ["127.0.0.1:1", "127.0.0.1:2"]
    node = Node(Seats, address=members[0], members=members, data_dir=tmp_path, timeout=0.1)
    async with node:
        with pytest.raises(RaftError, match="is not a member yet") as raised:
            await node.call(Seats.count)
    assert raised.value.outcome is Outcome.DEFINITE


async def test_a_state_machine_refuses_members_in_go() -> None:
    with pytest.raises(ConfigError, match=r"members in Go.*write an FSM"):
        await Node(Seats, trust=["127.0.0.0/8"]).start()
