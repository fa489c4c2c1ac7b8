"""Members of two clusters meet, on real sockets: one cluster serves on, and no write is lost."""

import asyncio
import shutil
import socket
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress

import httpx
import pytest
from starlette.applications import Starlette

from harness.servers.in_process import served
from harness.servers.ports import free_ports
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import (
    AsyncClient,
    Config,
    ConfigError,
    Configuration,
    Node,
    Server,
    ShutdownError,
    StateMachine,
    TimedOutError,
    command,
    recover_cluster,
)
from rafthttp.http import Administrator, dial_tcp
from rafthttp.http.incoming import admission
from rafthttp.member.member_setup import MemberSetup
from rafthttp.member.membership import discovery, meetings, member
from rafthttp.member.standalone import StandaloneSetup
from rafthttp.node.run_mode import RunMode
from rafthttp.raft import FileSnapshotStore, SqliteStore, restore_backup
from rafthttp.raft.errors import DataDirectoryError

pytestmark = pytest.mark.slow

ALL = (0, 1, 2)
SECRET = 32 * "s"


class Shop(StateMachine):
    orders: list[str]

    @command
    def place(self, name: str) -> None:
        self.orders.append(name)


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(member, "EMPTY_SECONDS", 0.2)
    monkeypatch.setattr(discovery, "PAUSE_SECONDS", 0.05)
    monkeypatch.setattr(meetings, "PAUSE_SECONDS", 0.05)
    monkeypatch.setattr(meetings, "ROUND_SECONDS", 0.2)


class Hosts:
    """Hosts with the same secret, each of which runs the shop and a job."""

    def __init__(self, directory):
        self.addresses = [f"127.0.0.1:{port}" for port in free_ports(5)]
        self.directories = [directory / f"host{host}" for host in range(5)]
        self.secret_file = directory / "secret"
        self.secret_file.write_text(SECRET)
        self.secret_file.chmod(0o600)
        self.nodes = {}
        self.job_clusters = set()
        self._running = {}

    def node(self, host, listed, *, has_address=True):
        node = Node(
            Shop,
            address=self.addresses[host] if has_address else None,
            members=[self.addresses[other] for other in listed],
            data_dir=self.directories[host],
            secret_file=self.secret_file,
            config=Config(heartbeat_timeout=0.3, election_timeout=0.3, leader_lease_timeout=0.2),
        )

        @node.job
        async def note_cluster(lock):
            self.job_clusters.add(node.cluster_id)
            await asyncio.Event().wait()

        return node

    async def start(self, host, listed=ALL):
        """Start a host. Without a list it has no settings, except for directory and secret."""
        node = self.node(host, listed, has_address=bool(listed))
        listener = socket.create_server(("127.0.0.1", int(self.addresses[host].split(":")[1])))
        self._running[host] = AsyncExitStack()
        await self._running[host].enter_async_context(served(node.mount(Starlette()), listener))
        self.nodes[host] = node
        return node

    async def stop(self, *hosts):
        for host in hosts:
            del self.nodes[host]
            await self._running.pop(host).aclose()

    async def run_alone(self, host, *orders):
        node = await self.start(host, ())
        await until(lambda: node.cluster_id in self.job_clusters, "its job has run")
        for order in orders:
            await node.call(Shop.place, order)
        await self.stop(host)

    async def form(self, *hosts, order):
        for host in hosts:
            await self.start(host, hosts)
        await self.are_one_cluster(*hosts)
        await self.nodes[hosts[0]].call(Shop.place, order)
        for host in hosts:
            assert await self.orders(host) == [order]

    async def are_one_cluster(self, *hosts):
        def is_whole(node):
            parts = node.process.running
            voters = parts and parts.leader and parts.raft.get_configuration().configuration.voters
            return {voter.address for voter in voters or ()} == {self.addresses[h] for h in hosts}

        await until(lambda: all(is_whole(self.nodes[host]) for host in hosts), "one cluster")
        assert len({self.nodes[host].cluster_id for host in hosts}) == 1

    async def orders(self, host):
        return (await self.nodes[host].read()).orders

    def has_stopped(self, host):
        return self.nodes[host].raft.failure is not None

    async def refusal(self, host):
        """Wait until a member stops, check that it serves nothing, and return its reason."""
        await until(lambda: self.has_stopped(host), f"host {host} stops")
        with pytest.raises(ShutdownError) as refused:
            await self.nodes[host].call(Shop.place, "refused")
        assert refused.value.outcome.name == "DEFINITE"
        assert f"unchanged in {self.directories[host]}." in str(refused.value)
        async with httpx.AsyncClient(base_url=f"http://{self.addresses[host]}/raft") as http:
            for probe in ("/readyz", "/healthz"):
                assert (await http.get(probe)).status_code == 503
        return str(refused.value)

    async def conflict(self, host):
        """Wait until the status of a host's cluster names a second one, and return those words."""
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while True:
                overview = await self.nodes[host].overview()
                for server in overview.servers:
                    if "two clusters" in (server.reason or ""):
                        assert not overview.healthy
                        return server.reason
                await asyncio.sleep(0.05)

    async def withholds_vote(self, host):
        """Wait until a member withholds its vote, and check that it says so and gets no leader."""
        parts = self.nodes[host].process.running
        await until(lambda: parts.meetings.why_no_vote, f"host {host} withholds its vote")
        with pytest.raises(TimedOutError, match="has replaced this one") as refused:
            await parts.requests.read_index(1.5)  # as long as two elections
        assert refused.value.outcome.name == "DEFINITE"
        obstacle = await parts.obstacle(must_be_ready=True)
        assert f"unchanged in {self.directories[host]}." in obstacle.text

    def move_aside(self, host):
        self.directories[host].rename(self.directories[host].with_suffix(".old"))

    async def recover(self, host):
        with closing(SqliteStore.open(self.directories[host], None)) as store:
            alone = Configuration((Server(store.node_id, self.addresses[host]),))
            snapshots = FileSnapshotStore(self.directories[host] / "snapshots")
            await recover_cluster(Config(store.node_id), Shop, store, snapshots, alone)

    async def back_up(self, host):
        path = self.secret_file.with_name("backup.tar.gz")
        async with Administrator([SECRET], dial_tcp()) as administrator:
            with path.open("wb") as file:
                await administrator.backup(self.addresses[host], file, TIMEOUT_SECONDS)
        return path

    def restore(self, host, path):
        server = Server(self.addresses[host], self.addresses[host])
        directory = self.directories[host]
        with closing(SqliteStore.open(directory, server.id)) as store, path.open("rb") as file:
            restore_backup(file, store, FileSnapshotStore(directory / "snapshots"), server)


@asynccontextmanager
async def hosts_in(directory):
    hosts = Hosts(directory)
    try:
        yield hosts
    finally:
        await hosts.stop(*hosts.nodes)


# -- members that ran alone


@pytest.mark.wide
async def test_members_that_ran_alone_and_stored_nothing_form_one_cluster(tmp_path):
    async with hosts_in(tmp_path) as hosts:
        for host in ALL:
            await hosts.run_alone(host)
        for host in ALL:  # the first meets the others while it serves, and they meet it at a start
            await hosts.start(host)
        await hosts.are_one_cluster(*ALL)
        await hosts.nodes[0].call(Shop.place, "tea")
        assert await hosts.orders(2) == ["tea"]
        kept = [path for host in ALL for path in hosts.directories[host].glob("alone-*/raft.db")]
        # The last may find the others empty, and take them in.
        assert len(kept) >= 2
        assert all(node.job._shared is not None for node in hosts.nodes.values())
        await until(lambda: hosts.nodes[0].cluster_id in hosts.job_clusters, "the job runs again")


@pytest.mark.wide
@pytest.mark.parametrize("order", [(0, 1, 2), (1, 0, 2), (1, 2, 0)])
async def test_a_member_with_data_takes_in_those_that_stored_nothing(tmp_path, order):
    async with hosts_in(tmp_path) as hosts:
        await hosts.run_alone(0, "tea")
        await hosts.run_alone(1)
        await hosts.run_alone(2)
        for host in order:
            await hosts.start(host)
        await hosts.are_one_cluster(*ALL)
        assert await hosts.orders(2) == ["tea"]


@pytest.mark.wide
async def test_a_member_that_stored_nothing_waits_for_one_that_still_has_no_address(tmp_path):
    async with hosts_in(tmp_path) as hosts:
        await hosts.run_alone(0, "tea")
        await hosts.run_alone(1)
        await hosts.start(0, ())
        waiting = await hosts.start(1, [0, 1])
        await until(lambda: "started without a list of members" in (waiting.join_error or ""))
        await hosts.stop(0)
        await hosts.start(0, [0, 1])
        await hosts.are_one_cluster(0, 1)
        assert await hosts.orders(1) == ["tea"]


async def test_a_member_of_the_command_without_a_list_adds_nobody(tmp_path):
    """It lists itself, but only so that it is ready."""
    async with hosts_in(tmp_path) as hosts:
        alone = hosts.node(0, ())
        listener = socket.create_server(("127.0.0.1", int(hosts.addresses[0].split(":")[1])))
        with alone.process.running_as(RunMode(setup=StandaloneSetup(is_command=True))):
            async with served(alone.mount(Starlette()), listener):
                await until(lambda: alone.leader)
                stranger = await hosts.start(1, [0, 1])
                await until(lambda: "started without a list" in (stranger.join_error or ""))
                assert len(alone.raft.get_configuration().configuration.servers) == 1


@pytest.mark.wide
async def test_a_member_of_the_command_that_lost_its_disk_and_its_list_joins_again(
    tmp_path, monkeypatch
):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="tea")
        await hosts.stop(2)
        hosts.move_aside(2)
        monkeypatch.setattr(member, "EMPTY_SECONDS", TIMEOUT_SECONDS)  # the leader dials before
        empty = hosts.node(2, ())
        listener = socket.create_server(("127.0.0.1", int(hosts.addresses[2].split(":")[1])))
        with empty.process.running_as(RunMode(setup=MemberSetup(is_command=True))):
            async with served(empty.mount(Starlette()), listener):
                await empty.call(Shop.place, "cups")
                assert await hosts.orders(0) == ["tea", "cups"]


@pytest.mark.wide
async def test_a_member_of_the_command_that_also_lost_its_address_takes_no_write(
    tmp_path, monkeypatch
):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="tea")
        await hosts.stop(2)
        hosts.move_aside(2)
        monkeypatch.setattr(member, "EMPTY_SECONDS", TIMEOUT_SECONDS)
        secret_file = hosts.secret_file
        empty = Node(
            Shop, id=hosts.addresses[2], data_dir=tmp_path / "new", secret_file=secret_file
        )
        listener = socket.create_server(("127.0.0.1", int(hosts.addresses[2].split(":")[1])))
        with empty.process.running_as(RunMode(setup=MemberSetup(is_command=True))):
            async with served(empty.mount(Starlette()), listener):
                await until(lambda: "Set RAFTHTTP_ADDRESS" in (empty.join_error or ""))
                assert empty.leader is None


@pytest.mark.parametrize("address", [None, "127.0.0.1:1"])
async def test_a_member_of_the_command_waits_only_once_and_needs_no_way_to_itself(
    tmp_path, address
):
    for is_new in (True, False):
        node = Node(Shop, address=address, data_dir=tmp_path)
        with node.process.running_as(RunMode(setup=MemberSetup(is_command=True))):
            async with node:
                assert node.joining is is_new
                await node.call(Shop.place, "tea")


@pytest.mark.wide
@pytest.mark.parametrize("listed", [ALL, (1, 2)], ids=["listed", "not listed"])
async def test_empty_members_form_a_cluster_although_a_wiped_one_had_called_them(tmp_path, listed):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="tea")
        await hosts.stop(1, 2)
        for host in (1, 2):
            hosts.move_aside(host)
            node = await hosts.start(host, listed)
            await until(lambda node=node: node.raft.refused_members, "host 0 has called it")
        await hosts.stop(0)
        hosts.move_aside(0)
        await hosts.start(0)
        await hosts.are_one_cluster(*listed)


@pytest.mark.wide
async def test_a_declared_single_member_serves_on_beside_the_hosts_of_its_old_cluster(tmp_path):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="old")
        await hosts.stop(*ALL)
        hosts.move_aside(0)
        await hosts.form(0, order="tea")
        await hosts.start(1)
        assert "That one has no leader" in await hosts.conflict(0)
        await hosts.start(2)
        await until(lambda: "Both have a leader" in hosts.nodes[0].handler.conflict.text)
        assert await hosts.orders(0) == ["tea"]


@pytest.mark.wide
async def test_a_client_stays_with_a_displaced_member_until_that_joins_empty(
    tmp_path, monkeypatch, caplog
):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(0, order="tea")
        await hosts.start(1, ())
        await hosts.nodes[1].call(Shop.place, "cups")
        monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(hosts.secret_file))
        async with AsyncClient([hosts.addresses[1], hosts.addresses[0]], timeout=2) as client:
            await client.cache.set("key", b"stored")
            await hosts.stop(1)
            await hosts.start(1, [0, 1])
            await hosts.refusal(1)
            await hosts.stop(0, 1)  # so only the founder's disk can tell what has happened
            await hosts.start(0, [0])
            with pytest.raises(TimedOutError):
                await client.cache.get("key")
            await until(lambda: "whose data the other one lacks" in caplog.text)

            hosts.move_aside(1)
            await hosts.start(1, [0, 1])
            await hosts.are_one_cluster(0, 1)
            async with asyncio.timeout(TIMEOUT_SECONDS):
                while "changes to the cluster" not in caplog.text:
                    with suppress(TimedOutError):
                        await client.cache.get("key")


@pytest.mark.wide
async def test_a_founder_that_began_again_while_its_cluster_was_down_stops_for_it(tmp_path):
    async with hosts_in(tmp_path) as hosts:
        await hosts.start(0, [0])
        await hosts.are_one_cluster(0)
        await hosts.start(1, [0, 1])
        await hosts.start(2, [0, 2])
        await hosts.are_one_cluster(*ALL)
        await hosts.nodes[0].call(Shop.place, "tea")
        for host in ALL:
            assert await hosts.orders(host) == ["tea"]
        await hosts.stop(*ALL)
        hosts.move_aside(0)
        await hosts.start(0, [0])
        await hosts.are_one_cluster(0)  # nobody runs who could object
        await hosts.start(1, [0, 1])
        await hosts.start(2, [0, 2])
        assert "has several members, while this one ran alone" in await hosts.refusal(0)
        assert await hosts.orders(1) == ["tea"]


@pytest.mark.wide
async def test_a_founder_without_data_keeps_its_cluster_beside_new_members(tmp_path):
    """Its log index goes on, and with it the fencing tokens of its locks."""
    async with hosts_in(tmp_path) as hosts:
        founder = await hosts.start(0, [0])
        await hosts.are_one_cluster(0)
        cluster_id = founder.cluster_id
        await hosts.stop(0)
        founder = await hosts.start(0)
        warning = f"None of the listed members has joined {founder.id}"
        assert (await founder.overview()).warnings == [warning]
        for host in (1, 2):
            await hosts.start(host)
        await hosts.are_one_cluster(*ALL)
        assert hosts.nodes[2].cluster_id == cluster_id


@pytest.mark.wide
async def test_of_two_members_with_data_one_stops_and_the_operator_can_choose_it(tmp_path):
    async with hosts_in(tmp_path) as hosts:
        await hosts.run_alone(0, "order of 0")
        await hosts.run_alone(1, "order of 1")
        await hosts.start(0, [0, 1])
        await hosts.start(1, [0, 1])
        (loser,) = await until(lambda: list(filter(hosts.has_stopped, (0, 1))), "one stops")
        winner = 1 - loser
        assert "has data, too" in await hosts.refusal(loser)
        assert await hosts.orders(winner) == [f"order of {winner}"]

        await until(lambda: hosts.nodes[winner].process.running.meetings.stopped_rivals)
        stopped, serving = [await hosts.nodes[host].overview() for host in (loser, winner)]
        assert "To keep these data instead" in stopped.detail
        assert "rafthttp recover" not in stopped.detail
        assert not serving.healthy
        assert serving.headline == f"Another cluster's data are on {hosts.addresses[loser]}"

        await hosts.stop(0, 1)
        waiting = await hosts.start(loser, [0, 1])  # as after a power cut, before the other
        await until(lambda: "has stopped for another cluster" in (waiting.join_error or ""))
        assert waiting.leader is None
        await hosts.start(winner, [0, 1])
        await hosts.refusal(loser)

        await hosts.stop(0, 1)
        hosts.move_aside(winner)
        await hosts.start(loser, [0, 1])
        await hosts.start(winner, [0, 1])
        await hosts.are_one_cluster(0, 1)
        assert await hosts.orders(winner) == [f"order of {loser}"]


@pytest.mark.wide
async def test_a_member_without_a_list_stops_for_the_cluster_that_calls_it(tmp_path, monkeypatch):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="tea")
        await hosts.stop(0, 1, 2)
        hosts.move_aside(2)
        await hosts.run_alone(2, "cups")
        await hosts.start(2, ())
        await hosts.start(0)
        await hosts.start(1)
        assert "has several members" in await hosts.refusal(2)
        assert await hosts.orders(0) == ["tea"]

        # A supervisor starts it again. It must not take writes until the next call comes.
        await hosts.stop(2)
        monkeypatch.setattr(meetings.Meetings, "answer", answer_only_callers_of(hosts.nodes))
        await hosts.start(2, ())
        assert hosts.has_stopped(2)


def answer_only_callers_of(nodes):
    """Return `Meetings.answer` for the members that run now. Later ones cannot be called."""
    answer = meetings.Meetings.answer
    running = [node.process.running.meetings for node in nodes.values()]

    async def answer_if_running(self, body):
        return await answer(self, body if self in running else b"")

    return answer_if_running


@pytest.mark.wide
async def test_a_replaced_host_that_stored_nothing_joins_once_it_has_the_list(tmp_path, caplog):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="tea")
        await hosts.stop(2)
        hosts.move_aside(2)
        await hosts.start(2, ())
        assert "RAFTHTTP_MEMBERS" in await hosts.refusal(2)
        (line,) = (one for one in caplog.records if getattr(one, "event", "") == "second_cluster")
        assert line.levelname == "ERROR"
        assert line.message.startswith("n1 has stopped: it belongs to cluster ")
        await hosts.stop(2)
        await hosts.start(2)
        await hosts.are_one_cluster(*ALL)
        assert await hosts.orders(2) == ["tea"]


@pytest.mark.wide
async def test_two_clusters_of_several_serve_on_and_report_each_other(tmp_path, monkeypatch):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(0, 1, order="tea")
        await hosts.form(2, 3, order="cups")
        for host in range(4):
            await hosts.stop(host)
            await hosts.start(host, range(4))
        for host, order in ((0, "tea"), (2, "cups")):
            await hosts.conflict(host)
            assert await hosts.orders(host) == [order]

        # The second keeps running, and remembers the first. But nobody lists a stranger any more.
        monkeypatch.setattr(meetings, "GONE_SECONDS", 1)
        monkeypatch.setattr(admission, "QUIET_SECONDS", 1)
        for host in (2, 3):
            hosts.nodes[host].process.running.membership.members = tuple(hosts.addresses[2:4])
        for host in (0, 1):
            await hosts.stop(host)
            await hosts.start(host, (0, 1))
        running = [node.process.running for node in hosts.nodes.values()]
        await until(
            lambda: not any(parts.membership.notes.rival_ids for parts in running), "no rivals"
        )
        await until(lambda: not any(parts.handler.conflict.text for parts in running), "it ends")


@pytest.mark.wide
async def test_two_clusters_report_each_other_beside_a_third_that_has_stopped(tmp_path):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(0, 1, order="tea")
        await hosts.form(2, 3, order="cups")
        await hosts.run_alone(4, "spoons")
        await hosts.start(4, range(5))
        await hosts.refusal(4)
        await hosts.stop(0)
        parts = (await hosts.start(0, range(5))).process.running
        await until(lambda: parts.meetings.stopped_rivals == [hosts.addresses[4]], "it finds 4")
        for _ in range(20):  # during several rounds
            assert parts.handler.conflict.text is not None
            await asyncio.sleep(0.03)


async def test_a_directory_keeps_an_id_only_once_it_has_a_cluster(tmp_path):
    waiting = {"address": "127.0.0.1:1", "members": ["127.0.0.1:1"], "data_dir": tmp_path}
    async with Node(Shop, id="mistyped", **waiting):
        pass
    async with Node(Shop, **waiting) as node:
        assert node.id == "127.0.0.1:1"
    async with Node(Shop, id="n2", data_dir=tmp_path) as node:
        await node.call(Shop.place, "tea")
    with pytest.raises(DataDirectoryError, match="belongs to id 'n2', not 'n3'"):
        await Node(Shop, id="n3", data_dir=tmp_path).start()


async def test_a_new_node_with_an_address_and_a_directory_needs_a_list(tmp_path):
    hosts = Hosts(tmp_path)
    with pytest.raises(ConfigError, match=r"Set RAFTHTTP_MEMBERS .* lists only itself"):
        await hosts.node(0, ()).start()
    async with hosts.node(1, (), has_address=False) as node:
        await node.call(Shop.place, "tea")
    async with hosts.node(1, ()) as node:  # it is not new
        assert (await node.read()).orders == ["tea"]


# -- recoveries and restores


@pytest.mark.wide
async def test_a_recovery_beside_the_majority_leaves_two_clusters_and_loses_no_write(tmp_path):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="tea")
        await hosts.stop(0)
        await hosts.nodes[1].call(Shop.place, "cups")
        await hosts.recover(0)
        recovered = await hosts.start(0)
        await recovered.call(Shop.place, "after the recovery")
        for host in (1, 2):  # each start needs the vote of the member that has just started
            assert await hosts.orders(host) == ["tea", "cups"]
            await hosts.stop(host)
            await hosts.start(host)
        assert await hosts.orders(2) == ["tea", "cups"]
        for host in (0, 1):
            await hosts.conflict(host)
        await until(lambda: "one was recovered" in recovered.handler.conflict.text)
        assert await hosts.orders(0) == ["tea", "after the recovery"]
        # So a client of the majority does not move to the copy, even while the majority is down.
        view = recovered.process.running.membership.cluster_view
        await until(lambda: view().rivals == (hosts.nodes[1].cluster_id,), "it names its rival")

        await hosts.stop(*ALL)  # the steps of the message
        hosts.move_aside(0)
        for host in ALL:
            await hosts.start(host)
        await hosts.are_one_cluster(*ALL)
        assert await hosts.orders(0) == ["tea", "cups"]


@pytest.mark.wide
async def test_of_two_recovered_members_the_one_that_served_first_stays(tmp_path):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(0, 1, order="tea")
        await hosts.stop(0, 1)
        for host in (0, 1):
            await hosts.recover(host)
            await hosts.start(host, [0, 1])
        await hosts.refusal(1)
        assert await hosts.orders(0) == ["tea"]


@pytest.mark.wide
async def test_old_members_elect_no_leader_until_the_recovered_one_is_gone(tmp_path, monkeypatch):
    monkeypatch.setattr(meetings, "GONE_SECONDS", 3600)
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="tea")
        await hosts.stop(*ALL)
        await hosts.recover(0)
        for host in ALL:
            await hosts.start(host)
        await hosts.withholds_vote(1)
        await hosts.stop(0)  # as for a restart
        await hosts.withholds_vote(2)
        monkeypatch.setattr(meetings, "GONE_SECONDS", 0)
        assert await hosts.orders(1) == ["tea"]


@pytest.mark.wide
async def test_the_check_of_a_backup_at_a_members_address_keeps_no_member_out(tmp_path):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="tea")
        backup = await hosts.back_up(0)
        await hosts.stop(*ALL)
        hosts.move_aside(0)
        hosts.restore(0, backup)
        await hosts.start(0, ())
        for host in (1, 2):
            await hosts.start(host)
        await hosts.nodes[1].call(Shop.place, "cups")
        assert "restored without a list" in await hosts.conflict(1)
        assert await hosts.orders(0) == ["tea"]


@pytest.mark.wide
async def test_an_old_member_withholds_its_vote_for_one_that_has_joined_the_recovered_one(tmp_path):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="tea")
        await hosts.stop(*ALL)
        await hosts.recover(0)
        hosts.move_aside(1)
        await hosts.start(0, [0, 1])
        joined = await hosts.start(1, [0, 1])
        await hosts.are_one_cluster(0, 1)
        await until(lambda: joined.process.running.membership.notes.replacement.time_ns)
        await hosts.stop(0, 1)
        await hosts.start(1, [0, 1])
        await hosts.start(2)
        await hosts.withholds_vote(2)
        assert not hosts.has_stopped(1)


@pytest.mark.wide
@pytest.mark.parametrize("listed", [[0], ALL], ids=["alone", "waits for them"])
async def test_old_members_elect_no_leader_after_a_restore_at_one_of_their_addresses(
    tmp_path, listed
):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="tea")
        backup = await hosts.back_up(0)
        await hosts.stop(*ALL)
        hosts.move_aside(0)
        hosts.restore(0, backup)
        await hosts.start(0, listed)
        for host in (1, 2):
            await hosts.start(host)
        for host in (1, 2):
            await hosts.withholds_vote(host)
        if listed == ALL:
            for host in (1, 2):
                await hosts.stop(host)
                hosts.move_aside(host)
                await hosts.start(host)
            await hosts.are_one_cluster(*ALL)
        assert await hosts.orders(0) == ["tea"]


@pytest.mark.wide
@pytest.mark.parametrize("copy", ["restored", "recovered"])
async def test_a_copy_that_runs_with_the_variables_of_a_live_member_stops_none(tmp_path, copy):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="tea")
        if copy == "recovered":
            await hosts.stop(0)
            shutil.copytree(hosts.directories[0], hosts.directories[3])
            await hosts.start(0)
            await hosts.recover(3)
        else:
            hosts.restore(3, await hosts.back_up(0))
        hosts.addresses[3] = hosts.addresses[0]
        async with hosts.node(3, ALL) as trial:  # a recovered one has asked all when it starts
            await until(lambda: copy == "recovered" or trial.join_error, "it has asked them")
            await hosts.nodes[1].call(Shop.place, "cups")
            assert not any(map(hosts.has_stopped, ALL))


@pytest.mark.wide
@pytest.mark.parametrize("copy", ["restored", "restored, with the list", "recovered"])
async def test_a_copy_at_another_address_stops_no_live_member(tmp_path, monkeypatch, copy):
    async with hosts_in(tmp_path) as hosts:
        await hosts.form(*ALL, order="tea")
        if copy == "recovered":
            await hosts.stop(2)
            hosts.directories[2].rename(hosts.directories[3])
            await hosts.recover(3)
        else:
            hosts.restore(3, await hosts.back_up(0))
        trial = await hosts.start(3, () if copy == "restored" else (0, 1, 3))
        if copy == "restored, with the list":
            await until(lambda: "was restored from a backup" in (trial.join_error or ""))
        else:
            assert await hosts.orders(3) == ["tea"]
        if copy == "recovered":
            await until(lambda: hosts.nodes[0].handler.conflict.text, "they have met")
        await hosts.nodes[0].call(Shop.place, "cups")
        assert await hosts.orders(1) == ["tea", "cups"]
        assert not hosts.has_stopped(3)
