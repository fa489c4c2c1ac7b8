"""A client of another version gets an error, and never a value that means something else."""

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated

import msgspec
import pytest

from harness.servers.typed_nodes import TypedNodes
from harness.state.keyed_callers import Cluster
from harness.state.split_shops import FORMS, releases
from harness.state.typed_members import Members
from harness.waiting import until
from rafthttp import (
    AsyncClient,
    PausedError,
    Removed,
    StateMachine,
    VersionError,
    command,
    migration,
)
from rafthttp.client.invocation import Invocation
from rafthttp.state.encoding import results
from rafthttp.state.sessions.client_versions import Versions
from rafthttp.state.sessions.patience import patiently
from rafthttp.state.sessions.pause_wait import PauseWait, RunPutBack

pytestmark = pytest.mark.slow

OLD, NEW, CLEAN = releases()


async def call_without_versions(cluster, key, function, *args):
    """Call as a client of raft-http 0.12 does."""
    call = Invocation(function, args, {}, key)
    request = call.request(is_described=True)
    described = msgspec.msgpack.decode(request.description)
    del described["versions"]
    request = msgspec.structs.replace(request, description=msgspec.msgpack.encode(described))
    return call.result(await cluster.methods.invoke(request, 60))


every_client = pytest.mark.parametrize("call", [Cluster.client, call_without_versions])


class Naive(StateMachine):
    times: list[datetime]

    @command
    def add(self, due: datetime) -> int:
        self.times.append(due)
        return len(self.times)


class Unchanged(Naive):
    version = 2


class Aware(Naive):
    version = 2

    @migration(version=2)
    def add_time_zones(self) -> None:
        self.times = [due.replace(tzinfo=UTC) for due in self.times]


NOON = datetime(2027, 1, 2, 12, tzinfo=UTC)


@every_client
async def test_an_old_client_stores_no_time_without_a_zone_after_the_migration(call):
    cluster = Cluster(Naive)
    await call(cluster, "first", Naive.add, NOON.replace(tzinfo=None))
    cluster.deploy(Aware)
    cluster.activate()

    with pytest.raises(VersionError, match=r"version 2 has converted values.* Nothing was done"):
        await call(cluster, "second", Naive.add, NOON.replace(tzinfo=None))

    assert cluster.first.state.times == [NOON]


@every_client
async def test_an_old_client_goes_on_if_nothing_was_converted(call):
    cluster = Cluster(Naive, Unchanged)
    cluster.activate()

    assert await call(cluster, "key", Naive.add, NOON) == 1


async def test_the_version_of_a_client_counts_for_the_command_of_a_base_class():
    cluster = Cluster(Naive, Aware)
    cluster.activate()
    call = Invocation(Aware.add, [NOON], {}, "key", versions=Versions(2, 2))

    assert call.result(await cluster.methods.invoke(call.request(is_described=True), 60)) == 1


async def test_a_member_with_the_old_code_refuses_a_new_client():
    cluster = Cluster(OLD.shop)

    with pytest.raises(PausedError, match="needs version 2, and version 1 is still active"):
        await cluster.client(None, NEW.shop.get_total)
    with pytest.raises(VersionError, match="lacks the client's mark"):
        await call_without_versions(cluster, None, NEW.shop.get_total)


@every_client
@pytest.mark.parametrize("members", [NEW, CLEAN], ids=["marked", "clean"])
async def test_after_a_conversion_by_0_12_only_old_code_is_refused(call, members):
    cluster = Cluster(OLD.shop, NEW.shop, library_version=18)
    cluster.activate_as_earlier()
    cluster.apply(cluster.first.fsm.rules.upgrade(has_other_programs=False))
    cluster.deploy(members.shop)

    for release in (NEW, CLEAN):
        assert await call(cluster, "key", release.shop.add, release.ann) == release.ann
    for function in (OLD.shop.list_guests, OLD.shop.get_total):
        with pytest.raises(VersionError, match="a release has converted"):
            await call(cluster, None, function)


@pytest.mark.parametrize("form", FORMS)
def test_copies_with_and_without_the_marks_refuse_the_same_late_calls(form):
    old, new, clean = releases(form)
    members = Members(old.shop)
    calls = [(old.shop.add, old.ann), (old.shop.pay, 5), (old.shop.greet, "Ann Lee")]
    entries = [members.first.fsm.encode(function, [value], {})[1] for function, value in calls]
    members.deploy(new.shop)
    members.activate()
    members.members.append(members.first.restarted(clean.shop))

    assert [members.apply(entry) for entry in entries] == [results.LATE] * 3
    assert members.call(new.shop.add, new.ann) == new.ann
    assert members.call_on(members.members[1], clean.shop.add, clean.ann) == clean.ann


@pytest.mark.parametrize("call", [Cluster.node, Cluster.client])
async def test_a_call_of_new_code_cannot_give_the_earlier_type(call):
    cluster = Cluster(OLD.shop, NEW.shop)
    cluster.activate()

    with pytest.raises(VersionError, match="Pass the new type"):
        await call(cluster, "pay", NEW.shop.pay, 5)


async def test_a_value_in_a_deleted_item_of_a_named_tuple_is_refused():
    old, new, clean = releases("tuple")
    cluster = Cluster(old.shop, new.shop)
    cluster.activate()
    cluster.deploy(clean.shop)

    with pytest.raises(VersionError, match=r"removed Guest\.name"):
        await cluster.client("key", new.shop.add, new.ann._replace(name="Bo Li"))


def declare_office(fax_type):
    @dataclass
    class Contact:
        fax: fax_type = ""

    class Office(StateMachine):
        @command
        def echo(self, contact: Contact) -> Contact:
            return contact

    return Office, Contact


async def test_a_part_that_is_just_dropped_refuses_no_late_call_and_no_result():
    old, contact = declare_office(str)
    new, _ = declare_office(Annotated[str, Removed(dropped=True)])
    cluster = Cluster(old, new)
    cluster.meanwhile = [cluster.activate]

    assert await cluster.client("key", old.echo, contact("555")) == contact("")


@pytest.mark.wide
@pytest.mark.parametrize("method", ["call", "enqueue"])
async def test_in_a_task_an_old_client_waits_until_its_worker_stops(method, tmp_path, caplog):
    async with TypedNodes(tmp_path, OLD.shop, size=1) as nodes:
        await nodes.running[0].call(OLD.shop.pay, 450)
        await nodes.stop(0)
        await nodes.start(0, NEW.shop)
        node = nodes.running[0]
        await node.read()
        pause_wait = PauseWait()
        async with AsyncClient([node.address], key_file=tmp_path / "secret", version=1) as client:
            arguments = (OLD.shop.pay if method == "call" else "pay", 450)
            with pytest.raises(VersionError, match="Deploy this client"):
                await getattr(client, method)(*arguments)

            async def run_task():
                with patiently(pause_wait=pause_wait), pytest.raises(RunPutBack):
                    await getattr(client, method)(*arguments)

            run = asyncio.create_task(run_task())
            await until(lambda: "a worker waits until it is replaced" in caplog.text, "it waits")
            pause_wait.stop()
            await run

        assert node.state.total == 4.5
