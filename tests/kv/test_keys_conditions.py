"""Compare and swap with `If-Match` and `If-None-Match`."""

import asyncio
from typing import Any

import pytest

from harness.pages import block, run_python
from rafthttp import cli
from rafthttp.kv.client import KVClient, etag

OLD = etag(b"old")

# The headers, and the status of a write if the key has the old value, and if it is missing.
CASES = [
    ([("If-Match", OLD)], 204, 412),
    ([("If-Match", f'"a,*", {OLD}')], 204, 412),
    ([("If-Match", OLD), ("If-Match", '"a"')], 204, 412),
    ([("If-Match", '"*"')], 412, 412),
    ([("If-Match", f"W/{OLD}")], 412, 412),
    ([("If-Match", "*")], 204, 412),
    ([("If-None-Match", "*")], 412, 204),
    ([("If-None-Match", f"W/{OLD}")], 412, 204),
    ([("If-None-Match", '"a"')], 204, 204),
    ([("If-Match", "*"), ("If-None-Match", OLD)], 412, 412),
    ([("If-Match", "")], 400, 400),
    ([("If-None-Match", OLD.strip('"'))], 400, 400),
]


@pytest.mark.slow
async def test_a_write_is_done_only_if_its_condition_holds(services: Any, http: Any) -> None:
    async with services() as (member,), http(member) as client:
        for headers, if_old, if_missing in CASES:
            for before, status in ((b"old", if_old), (None, if_missing)):
                for method, after in (("PUT", b"new"), ("DELETE", None)):
                    await client.request("PUT" if before else "DELETE", "/kv/k", content=before)
                    answer = await client.request(method, "/kv/k", content=after, headers=headers)
                    assert answer.status_code == status, (method, headers, before)
                    assert member.node.state.values.get("k") == (after if status == 204 else before)


@pytest.mark.slow
async def test_a_read_has_conditions_too(services: Any, http: Any) -> None:
    async with services() as (member,), http(member) as client:
        assert (await client.put("/kv/k", content=b"old")).headers["etag"] == OLD
        for name, same, other in (("If-Match", 200, 412), ("If-None-Match", 304, 200)):
            assert (await client.get("/kv/k", headers={name: OLD})).status_code == same
            assert (await client.get("/kv/k", headers={name: '"a"'})).status_code == other


@pytest.mark.wide
async def test_a_repeat_gets_the_first_answer(services: Any, http: Any) -> None:
    async with services(2) as (_, follower), http(follower) as client:

        async def create(name: str) -> Any:
            headers = {"If-None-Match": "*", "Idempotency-Key": name}
            return (await client.put("/kv/k", headers=headers)).status_code

        assert [await create(name) for name in ("won", "lost", "won")] == [204, 412, 204]
        await client.delete("/kv/k")
        assert await create("lost") == 412


@pytest.mark.wide
async def test_the_counter_of_the_documentation_loses_no_visit(services: Any) -> None:
    code = block("docs/embed/key-value.md", "visits")
    async with services(3, election_timeout=1) as members, KVClient([members[0].url]) as client:
        await asyncio.gather(*(run_python(code, url=member.url) for member in members * 2))
        assert await client.get("visits") == b"6"


@pytest.mark.slow
async def test_the_command_line_fails_if_a_condition_does_not_hold(services: Any) -> None:
    async with services() as (member,):
        for command, code in (
            ("put k old --if-none-match *", 0),
            ("put k new --if-none-match *", 1),
            ("put k new --if-match 00", 1),
            ("delete k --if-match 00", 1),
            (f"delete k --if-match {OLD[1:-1]}", 0),
        ):
            arguments = ["kv", *command.split(), "--url", member.url]
            assert await asyncio.to_thread(cli.run, arguments) == code, command
        assert not member.node.state.values


@pytest.mark.parametrize("size", [1, 10_000])
async def test_a_part_of_a_value_is_refused(services, http, size: int) -> None:
    async with services() as (member,), http(member) as client:
        await client.put("/kv/a", content=b"whole")
        headers = {"Content-Range": f"bytes 1-{size}/*"}
        response = await client.put("/kv/a", content=bytes(size), headers=headers)
        assert (response.status_code, "Content-Range" in response.text) == (400, True)
        assert (await client.get("/kv/a")).content == b"whole"
