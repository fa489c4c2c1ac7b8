"""`rafthttp lock`, with nodes and clients that hold locks."""

import asyncio
import json
import logging
import math
import random
import re
from contextlib import asynccontextmanager

import pytest

from harness.pages import block
from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import AsyncClient, LockLostError, Outcome, TimedOutError, cli
from rafthttp.cli.commands import lock as command
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.feature import shortened
from rafthttp.features.locks.feature import LockFeature
from rafthttp.http import Role, new_secret, read_secrets, role_key, write_secret

pytestmark = pytest.mark.slow

PAGE = "docs/features/locks.md"
ODD = "<b>\n\x1b[2J\u202e"
SHOWN = r"<b>\n\x1b[2J\u202e"
LONG = 600.0
"""A ttl in which no test sees a renewal or an expiry."""


class Operator:
    def __init__(self, node, directory, capsys):
        self.node = node
        self.key_file = directory / "secret"
        self.cluster = node._features("a test").cluster
        self._capsys = capsys

    async def run(self, *arguments, code=0):
        """Return the lines of the output, with single spaces."""
        at = "--timeout=60", "--url", self.node.address, "--secret-file", str(self.key_file)
        assert await asyncio.to_thread(cli.run, ["lock", *arguments, *at]) == code
        lines = "".join(self._capsys.readouterr()).removesuffix("\n").split("\n")
        assert all(map(str.isprintable, lines))
        return [" ".join(line.split()) for line in lines]

    async def claim(self, name, owner="w1", ttl=LONG):
        """Make a claim that no process renews, and return its fence."""
        call = self.cluster.call_within(60, ClusterState.acquire, name, owner, owner, ttl)
        fence, _ = await call
        return fence

    def revoked(self):
        return [fence for fence, claim in self.cluster.state.claims.items() if claim.is_revoked]


@asynccontextmanager
async def operating(directory, capsys, **options):
    async with TypedNodes(directory, Empty, 1, **options) as nodes:
        yield Operator(nodes.running[0], directory, capsys)


async def test_the_list_shows_holders_and_waiters_by_name_and_only_text(tmp_path, capsys):
    async with operating(tmp_path, capsys) as operator:
        run = operator.run
        assert await run("list") == ["No lock is held"]
        report = await operator.claim("report", ttl=math.inf)
        odd = await operator.claim(ODD, owner=ODD)
        await operator.claim("report", "w2")

        head, first, second = await run("list")
        assert head == "lock holder fence since ttl waiters note"
        shown = re.escape(SHOWN)
        assert re.fullmatch(rf"{shown} {shown} {odd} 2\S+Z 10.0 min 0 -", first)
        assert re.fullmatch(rf"report w1 {report} 2\S+Z infinite 1 -", second)
        assert await run("list", "rep") == [head, second]
        assert await run("list", "port") == ["No such lock is held"]
        (line,) = await run("list", "<", "--json")
        assert json.loads(line) == {
            "name": ODD,
            "kind": "lock",
            "holder": ODD,
            "fence": odd,
            "since": operator.cluster.state.claims[odd].held_since / 1000,
            "ttl": LONG,
            "waiters": 0,
            "is_revoked": False,
        }

        await run("release", ODD, code=2)
        done, _ = await run("release", ODD, "--yes")
        assert done == f"{SHOWN} (fence {odd}) can no longer renew {SHOWN}"
        assert (await run("list", "<"))[1].endswith(" being released")


async def test_the_list_reads_all_pages(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(command, "LISTED_MAX", 2)
    async with operating(tmp_path, capsys) as operator:
        for name in ("c", "", "ab", "b", "a"):
            await operator.claim(name)
        lines = await operator.run("list", "--json")
        assert [json.loads(line)["name"] for line in lines] == ["", "a", "ab", "b", "c"]


@pytest.mark.wide
async def test_a_full_page_of_the_longest_names_is_listed(tmp_path, capsys):
    names = [f"{number:04}" + "\U0001f512" * 1020 for number in range(command.LISTED_MAX)]
    async with operating(tmp_path, capsys) as operator:
        for first in range(0, len(names), 100):
            await asyncio.gather(*map(operator.claim, names[first : first + 100]))
        assert [line.split()[0] for line in await operator.run("list")] == ["lock", *names]


async def test_the_page_frees_a_lock_whose_holder_hangs_and_the_holder_learns_it(
    tmp_path, capsys, caplog
):
    async def hang():
        async with operator.node.lock("invoice/7", ttl=10):
            await asyncio.Future()

    def without_figures(lines):
        return [re.sub(r"\d+", "0", " ".join(line.split())) for line in lines]

    caplog.set_level(logging.INFO, "rafthttp.locks")
    async with operating(tmp_path, capsys) as operator:
        holding = asyncio.create_task(hang())
        await until(lambda: operator.cluster.state.queues)
        (fence,) = operator.cluster.state.claims
        waiter = await operator.claim("invoice/7")
        for example in block(PAGE, "lock release").split("$ ")[1:]:
            typed, *shown = example.splitlines()
            words = re.sub(r"--fence \d+", f"--fence {fence}", typed).split()[2:]
            lines = [line.replace(operator.node.id, "n1") for line in await operator.run(*words)]
            assert without_figures(lines) == without_figures(shown)
        with pytest.raises(LockLostError, match="refused to renew it"):
            await asyncio.wait_for(holding, TIMEOUT_SECONDS)
        await until(lambda: operator.cluster.state.queues == {"invoice/7": [waiter]})
    assert f"has released the lock invoice/7, whose holder has the fence {fence}" in caplog.text


async def test_a_release_needs_yes_and_leaves_the_lock_to_its_holder_for_the_ttl(tmp_path, capsys):
    async with operating(tmp_path, capsys) as operator:
        fence = await operator.claim("a")
        waiter = await operator.claim("a", "w2")
        (line,) = await operator.run("release", "a", code=2)
        assert line == (
            f"rafthttp: w1 holds 'a' with the fence {fence}. A release frees it within about"
            " 10.0 min. Nothing can cancel a thread: one that ignores lock.lost works on beside"
            f" the next holder. Nothing was done. To release it, add --fence {fence} --yes"
        )
        assert operator.revoked() == []
        (line,) = await operator.run("release", "a", "--yes", "--json")
        expected = {"fence": fence, "is_revoked": True, "free_within": LONG}
        assert json.loads(line).items() >= expected.items()
        assert operator.revoked() == [fence]
        assert operator.cluster.state.queues == {"a": [fence, waiter]}


@pytest.mark.parametrize("ttl", [LONG, math.inf])
async def test_force_warns_of_two_holders_and_an_infinite_ttl_needs_it(tmp_path, capsys, ttl):
    async with operating(tmp_path, capsys) as operator:
        fence = await operator.claim("a", ttl=ttl)
        waiter = await operator.claim("a", "w2")
        for flag in ["--force", "--yes"] if ttl == math.inf else ["--force"]:
            (line,) = await operator.run("release", "a", flag, code=2)
            assert line.endswith(
                f"two holders. Nothing was done. To release it, add --fence {fence} --force --yes"
            )
        assert operator.cluster.state.queues == {"a": [fence, waiter]}
        done, warning = await operator.run("release", "a", "--force", "--yes")
        assert done == f"w1 (fence {fence}) no longer holds a"
        assert re.fullmatch("rafthttp: warning: .* two holders", warning)
        assert operator.cluster.state.queues == {"a": [waiter]}


async def test_a_release_never_hits_the_next_holder(tmp_path, capsys, monkeypatch):
    async def hand_over_first(self, *arguments):
        await operator.cluster.call_within(60, ClusterState.release, "a", "w1")
        return await revoke(self, *arguments)

    revoke = LockFeature._revoke
    monkeypatch.setattr(LockFeature, "_revoke", hand_over_first)
    async with operating(tmp_path, capsys) as operator:
        first = await operator.claim("a")
        second = await operator.claim("a", "w2")
        assert await operator.run("release", "a", "--yes", code=1) == [
            f"rafthttp: w1 (fence {first}) no longer holds 'a'. Nothing was done"
        ]
        assert await operator.run("release", "a", f"--fence={first}", "--yes", code=1) == [
            f"rafthttp: w2 holds 'a' with the fence {second}, not {first}. Nothing was done"
        ]
        assert operator.revoked() == []


async def test_an_unknown_outcome_names_the_fence_for_the_next_try(tmp_path, capsys, monkeypatch):
    def lose_answer(*_):
        raise TimedOutError("no answer", outcome=Outcome.UNKNOWN)

    monkeypatch.setattr(command.RevokeCall, "result", lose_answer)
    async with operating(tmp_path, capsys) as operator:
        fence = await operator.claim("a")
        (line,) = await operator.run("release", "a", "--yes", code=4)
        assert f"Try again with --fence {fence}, which spares a later holder" in line


async def test_a_name_that_nobody_holds_releases_nothing(tmp_path, capsys):
    async with operating(tmp_path, capsys) as operator:
        await operator.claim("invoice/7")
        for name, cause in [
            ("invoice", "nobody holds the lock 'invoice'"),
            ("", "nobody holds the lock ''"),
            ("x" * 1025, "at most 1,024"),
            ("\udcff", "no valid Unicode"),
        ]:
            (line,) = await operator.run("release", name, "--yes", code=1)
            assert cause in line
        assert operator.revoked() == []


@pytest.mark.wide
async def test_a_job_is_listed_with_all_and_begins_again_after_a_release(tmp_path, capsys):
    fences = []

    def declare(_, node):
        @node.job(ttl=6)
        async def guard(lock):
            fences.append(lock.fence)
            await asyncio.Future()

    async with operating(tmp_path, capsys, declare=declare) as operator:
        await until(lambda: fences)
        await operator.claim("job/17")  # the application's own
        _, own, hint = await operator.run("list")
        assert own.startswith("job/17 ")
        assert hint == "--all shows 1 more, of jobs and consumers"
        assert re.fullmatch(r"job/guard .* job", (await operator.run("list", "--all"))[2])
        assert "its run is cancelled" in (await operator.run("release", "job/guard", code=2))[0]
        await operator.run("release", "job/guard", "--yes")
        await until(lambda: len(fences) == 2)
        assert fences[0] < fences[1]


async def test_the_lease_of_a_consumer_is_listed_with_all_and_is_not_released(tmp_path, capsys):
    async with (
        operating(tmp_path, capsys) as operator,
        AsyncClient([operator.node.address], key_file=operator.key_file) as client,
    ):
        consumer = ClientConsumer(client, [].append)
        consumer.set_prefetch(["mail"], 1)
        (name,) = await until(lambda: [*operator.cluster.state.consumers])
        assert (await operator.run("list"))[0] == "No lock is held"
        (line,) = await operator.run("list", "--all", "--json")
        assert (json.loads(line)["name"], json.loads(line)["kind"]) == (name, "consumer")
        (line,) = await operator.run("release", name, "--force", "--yes", code=1)
        assert "is the lease of a consumer of queues, and cannot be released" in line
        await consumer.aclose()


async def test_the_key_of_administrators_releases_and_another_secret_does_not(tmp_path, capsys):
    async with operating(tmp_path, capsys) as operator:
        fence = await operator.claim("a")
        (secret,) = read_secrets(operator.key_file)
        operator.key_file = tmp_path / "other"
        write_secret(operator.key_file, new_secret())
        assert "--secret-file" in (await operator.run("release", "a", "--yes", code=1))[0]
        assert operator.revoked() == []
        operator.key_file = tmp_path / "admin"
        write_secret(operator.key_file, role_key(secret, Role.ADMIN))
        await operator.run("release", "a", "--yes")
        assert operator.revoked() == [fence]


@pytest.mark.wide
async def test_each_listed_name_releases_its_own_lock(tmp_path, capsys):
    rng = random.Random(1)
    pieces = ["-", "a", "\xa0", "\n", "\x1b", "\u202e", "é", "/", ":", "'"]
    names = {"".join(rng.choices(pieces, k=5)) for _ in range(12)} | {"\xa0" * 500}
    async with operating(tmp_path, capsys) as operator:
        fences = [await operator.claim(name) for name in sorted(names)]
        rows = (await operator.run("list"))[1:]
        for count, row in enumerate(rows, 1):
            shown = row.split()[0]
            assert (await operator.run("list", shown))[1].split()[0] == shown
            await operator.run("release", shown, "--yes")
            assert operator.revoked() == fences[:count]
        assert len(rows) == len(names)


@pytest.mark.parametrize("name", ["https://shop.example/orders/" + "y" * 70, "import "])
async def test_a_name_that_a_table_has_cut_short_releases_its_lock(tmp_path, capsys, name):
    shown = shortened(name, 80).strip()  # as in `status`
    async with operating(tmp_path, capsys) as operator:
        fence = await operator.claim(name)
        assert (await operator.run("list", shown))[1].startswith(name.strip())
        await operator.run("release", shown, "--yes")
        assert operator.revoked() == [fence]


async def test_an_exact_name_wins_and_an_unclear_one_releases_nothing(tmp_path, capsys):
    async with operating(tmp_path, capsys) as operator:
        unclear = {
            "two": ["django/other/:1:two", "django/other/:2:two"],
            "foreign": ["django/other@shop/:1:foreign"],
            "cart": ["site/other/user:2:cart"],
            "5": ["shop/sessions/session:5"],
            r"a\n\t": ["a\n\t", "a\\n\t"],
        }
        for name, locks in unclear.items():
            for lock in locks:
                await operator.claim(lock)
            (line,) = await operator.run("release", name, "--yes", code=1)
            assert all(repr(lock) in line for lock in locks)
        assert operator.revoked() == []

        exact = []
        for name, other in (("import", "django/other/:1:import"), (r"b\n", "b\n")):
            await operator.claim(other)
            exact.append(await operator.claim(name))
            await operator.run("release", name, "--yes")
        assert operator.revoked() == exact
