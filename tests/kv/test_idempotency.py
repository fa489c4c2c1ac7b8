"""`Idempotency-Key`: the header's forms, what the service does with it, and the client's use."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rafthttp import ClientSession, SessionFSM, SessionRequest
from rafthttp.http import Tokens
from rafthttp.kv.client import KVClient
from rafthttp.kv.idempotency import HEADER, IdempotencyKeyError, parse, render
from rafthttp.state.sessions.envelope import MAGIC, EnvelopeKind

ID = bytes(range(16))


@pytest.mark.slow
@given(st.text(st.characters(min_codepoint=32, max_codepoint=126), min_size=1, max_size=255))
def test_a_key_is_parsed_as_it_was_rendered(key: str) -> None:
    assert parse([render(key)]) == key


@pytest.mark.slow
@given(st.integers(0, 10**15 - 1), st.integers(0, 10**15 - 1))
def test_a_numbered_request_is_parsed_as_it_was_rendered(one: int, other: int) -> None:
    request = SessionRequest(ID, max(one, other), min(one, other))
    assert parse([render(request)]) == request


@pytest.mark.parametrize(
    ("values", "key"),
    [
        ([], None),
        (['"key"'], "key"),
        (["8e03978e-40d5-43dd-bc93-6894a57f9324"], "8e03978e-40d5-43dd-bc93-6894a57f9324"),
        (['"a key";other=1'], "a key"),
        ([f'"{ID.hex()}"; seq=7; low=3'], SessionRequest(ID, 7, 3)),
    ],
)
def test_both_forms_of_the_header_are_parsed(
    values: list[str], key: str | SessionRequest | None
) -> None:
    assert parse(values) == key


@pytest.mark.parametrize(
    "value",
    [
        *("", '""', '"a', 'a"', '"ä"', "a b", "a,b", '"a","b"', "k" * 256, '"a";seq=1'),
        f'"{ID.hex()}";seq=7',
        f'"{ID.hex()}";low=3;seq=2',
        f'"{ID.hex()}";seq=x;low=1',
        '"key";seq=7;low=3',
        f'"{ID.hex()}";low=3;x=7',
        f'"{ID.hex()}";seq=7;x=7',
    ],
)
def test_what_cannot_be_understood_is_refused(value: str) -> None:
    with pytest.raises(IdempotencyKeyError):
        parse([value])


def test_two_headers_in_one_request_are_refused() -> None:
    with pytest.raises(IdempotencyKeyError, match="more than once"):
        parse(['"a"', '"a"'])


@pytest.mark.slow
async def test_a_repeat_does_not_undo_what_was_written_in_between(services: Any, http: Any) -> None:
    async with services() as (member,), http(member) as client:
        first = {HEADER: '"first"'}
        assert (await client.put("/kv/a", content=b"1", headers=first)).status_code == 204
        assert (await client.put("/kv/a", content=b"2")).status_code == 204
        assert (await client.put("/kv/a", content=b"1", headers=first)).status_code == 204
        assert (await client.get("/kv/a")).content == b"2"
        other = await client.put("/kv/a", content=b"3", headers=first)
        assert other.status_code == 422
        assert other.json()["outcome"] == "definite"
        assert (await client.delete("/kv/a", headers=first)).status_code == 422
        assert (await client.put("/kv/a", headers={HEADER: "a b"})).status_code == 400
        twice = [(HEADER, '"a"'), (HEADER, '"b"')]
        assert (await client.put("/kv/a", headers=twice)).status_code == 400
        assert (await client.get("/kv/a")).content == b"2"


@pytest.mark.slow
async def test_a_session_numbers_its_writes(services: Any, http: Any) -> None:
    async with services() as (member,), http(member) as client:
        opened = await client.post("/sessions")
        assert opened.status_code == 201
        session = ClientSession(bytes.fromhex(opened.json()["session"]))
        first, second = session.begin(), session.begin()
        for request, value in ((second, b"2"), (first, b"1"), (second, b"2"), (first, b"1")):
            headers = {HEADER: render(request)}
            answer = await client.put("/kv/a", content=value, headers=headers)
            assert answer.status_code == 204
        assert (await client.get("/kv/a")).content == b"1"
        unknown = {HEADER: render(SessionRequest(b"x" * 16, 1, 1))}
        refused = await client.delete("/kv/a", headers=unknown)
        assert refused.status_code == 410
        assert refused.json()["outcome"] == "definite"
        assert (await client.get("/kv/a")).content == b"1"


@pytest.mark.wide
async def test_the_client_opens_a_session_for_more_than_one_write(services, monkeypatch):
    kinds = {}  # of the envelopes, by log index; the leader's own entries have none
    apply = SessionFSM.apply

    def note_kind(fsm, log):
        if log.data.startswith(MAGIC):
            kinds[log.index] = EnvelopeKind(log.data[len(MAGIC) + 1]).name
        return apply(fsm, log)

    monkeypatch.setattr(SessionFSM, "apply", note_kind)
    async with services(size=2) as members, KVClient([members[1].url]) as client:
        await client.put("a", b"1")
        assert list(kinds.values()) == ["ONCE"]  # a key, and no session
        await asyncio.gather(*(client.put(f"k{number}", b"v") for number in range(50)))
        assert list(kinds.values()) == ["ONCE", "OPEN", *["REQUEST"] * 50]
        session = client._numbering.session
        assert session is not None
        assert session.span == 0


@pytest.mark.slow
async def test_the_client_opens_another_session_when_its_own_has_expired(services: Any) -> None:
    async with services() as (member,), KVClient([member.url]) as client:
        await client.put("a", b"1")
        await client.put("a", b"2")
        client._numbering.session = ClientSession(b"forgotten" + bytes(7))
        await client.put("a", b"3")
        assert await client.get("a") == b"3"


@pytest.mark.slow
async def test_a_number_used_again_for_another_write_is_refused(services: Any, http: Any) -> None:
    async with services() as (member,), http(member) as client:
        session = (await client.post("/sessions")).json()["session"]
        headers = {"Idempotency-Key": f'"{session}";seq=1;low=1'}
        for _ in range(2):
            answer = await client.put("/kv/a", content=b"1", headers=headers)
            assert answer.status_code == 204
        refused = await client.put("/kv/b", content=b"2", headers=headers)
        assert (refused.status_code, refused.json()["outcome"]) == (422, "definite")
        assert member.node.state.values.get("b") is None


@pytest.mark.slow
async def test_clients_can_use_the_same_key_without_meeting(
    services: Any, http: Any, tmp_path: Path
) -> None:
    file = tmp_path / "tokens"
    file.write_text(f"{'plain' * 8}\nalice:{'a1' * 8}\nalice:{'a2' * 8}\nbob:{'b1' * 8}\n")
    async with services(token=Tokens.read(file)) as (member,):

        async def put(token: str, value: bytes) -> int:
            headers = {HEADER: '"key"', "Authorization": f"Bearer {token * 8}"}
            async with http(member, headers=headers) as client:
                status: int = (await client.put("/kv/a", content=value)).status_code
                return status

        assert await put("a1", b"of alice") == 204
        assert await put("b1", b"of bob") == 204  # neither refused nor taken for a repeat
        assert await put("plain", b"of all others") == 204
        assert await put("a1", b"of alice") == 204
        assert member.node.state.values.get("a") == b"of all others"
        assert await put("a2", b"another") == 422  # a client may change its token
        assert await put("b1", b"of alice") == 422
