"""Real members learn from new connections whose TLS files fail, while the old connections live."""

import asyncio
import ssl
from contextlib import AsyncExitStack, asynccontextmanager
from unittest.mock import AsyncMock, Mock

import pytest

from harness.servers.certificates import DAY, SERVER, issue, make_authority, write_files
from harness.servers.in_process import address_of, loopback_listener
from harness.servers.typed_nodes import Empty
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import Node, form_cluster
from rafthttp.http import TLSFiles
from rafthttp.http.descriptors.accepting import SocketAcceptor
from rafthttp.http.outgoing.dial import UnconfirmedCloseError
from rafthttp.http.servers.listener import ServedConnections
from rafthttp.member.links.tls_trials import TlsTrials
from rafthttp.raft.errors import PeerUnreachableError
from rafthttp.raft.transport.socket_stream import TransportStream
from rafthttp.support.supervisor import BackgroundTasks

pytestmark = pytest.mark.slow

OLD = make_authority()
NEW = make_authority()


class Member:
    """A node behind a web server that has TLS settings of its own."""

    def __init__(self, directory, settings):
        self.directory = directory / f"tls-{settings['RAFTHTTP_ID']}"
        self.certificate = issue(NEW)
        self.tls = TLSFiles(**write_files(self.directory, self.certificate, [OLD, NEW]))
        self.server_context = self.tls.server
        self.node = Node(
            Empty,
            id=settings["RAFTHTTP_ID"],
            address=settings["RAFTHTTP_ADDRESS"],
            members=settings["RAFTHTTP_MEMBERS"].split(","),
            data_dir=settings["RAFTHTTP_DATA_DIR"],
            secret_file=settings["RAFTHTTP_SECRET_FILE"],
            tls=self.tls,
        )

    def use(self, own, trusted):
        """Replace the contexts, as if time had changed what they are worth."""
        files = TLSFiles(**write_files(self.directory.with_suffix(".other"), own, trusted))
        self.tls.client = files.client
        self.server_context = files.server

    @asynccontextmanager
    async def serving(self, listener):
        connections = ServedConnections(["/raft"])

        def serve(stream):
            connections.serve(stream, self.node.handler.handle)

        async with self.node:
            acceptor = SocketAcceptor(
                listener, lambda: TransportStream(serve), lambda: self.server_context
            )
            try:
                yield
            finally:
                acceptor.close()
                await acceptor.wait_closed()
                await connections.close()

    async def wait_for_overview(self, is_expected):
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while True:
                overview = await self.node.overview()
                if is_expected(overview):
                    return overview
                await asyncio.sleep(0.05)

    def metrics(self):
        return {
            (sample.name, *sample.labels.values()): sample.value
            for metric in self.node.collector.collect()
            for sample in metric.samples
        }


@asynccontextmanager
async def cluster(directory):
    """Yield the leader and its two followers."""
    listeners = [loopback_listener() for _ in range(3)]
    addresses = [address_of(listener) for listener in listeners]
    members = [Member(directory, settings) for settings in form_cluster(directory, addresses)]
    async with AsyncExitStack() as stack:
        for member, listener in zip(members, listeners, strict=True):
            await stack.enter_async_context(member.serving(listener))
        await until(lambda: all(member.node.leader for member in members), "a leader")
        overview = await members[0].wait_for_overview(lambda seen: seen.failure_tolerance == 1)
        yield sorted(members, key=lambda member: member.node.id != overview.leader)


@pytest.mark.wide
async def test_each_fault_is_found_and_only_its_member_may_stop(tmp_path):
    async with cluster(tmp_path) as (leader, _, faulty):
        name = faulty.node.id
        for own, trusted, words in (
            (issue(NEW, ends=-1), [NEW], f"certificate of {name} (certificate has expired)"),
            (
                issue(NEW, begins=DAY),
                [NEW],
                f"certificate of {name} (certificate is not yet valid",
            ),
            (issue(NEW, uses=[SERVER]), [NEW], f"refuses the client certificate of {name}"),
            (issue(OLD), [OLD], f"Give its authority to {name}"),
        ):
            faulty.use(own, trusted)

            def names_the_fault(overview, words=words):
                (server,) = (server for server in overview.servers if server.id == name)
                return (
                    overview.headline == f"{name} is not healthy"
                    and words in server.reason
                    and [one.id for one in overview.servers if one.may_stop] == [name]
                )

            await leader.wait_for_overview(names_the_fault)
        await faulty.wait_for_overview(lambda seen: seen.headline == f"{name} is not healthy")

        def counts_the_fault():
            metrics = leader.metrics()
            return metrics["raft_tls_failing_peers",], metrics["raft_autopilot_failure_tolerance",]

        await until(lambda: counts_the_fault() == (1, 0))
        assert faulty.metrics()["raft_can_serve",] == 1


@pytest.mark.wide
async def test_a_certificate_that_no_web_server_checks_does_no_harm(tmp_path):
    async with cluster(tmp_path) as members:
        leader = members[0]
        for member in members:
            own_context = member.server_context
            own_context.verify_mode = ssl.CERT_NONE
            member.use(issue(NEW, ends=-1, uses=[SERVER]), [NEW])
            member.server_context = own_context
        trials = leader.node._runner.parts().monitor.reporter.tls_trials
        trials._links.clear()
        await leader.wait_for_overview(lambda seen: len(trials.links) == 2 and seen.healthy)
        metrics = leader.metrics()
        assert metrics["raft_tls_failing_peers",] == 0
        ends_at = leader.certificate.ends_at
        assert metrics["raft_tls_expiry_timestamp_seconds", "certificate"] == ends_at
        assert metrics["raft_tls_warning_timestamp_seconds", "certificate"] == ends_at - 30 * DAY
        assert metrics["raft_tls_expiry_timestamp_seconds", "authority"] == NEW.ends_at


@pytest.mark.parametrize(
    ("then", "is_blamed"), [(ConnectionRefusedError(), False), (UnconfirmedCloseError(), True)]
)
async def test_a_crash_behind_the_handshake_is_told_from_a_refusal_by_a_second_try(then, is_blamed):
    errors = [PeerUnreachableError("closed"), PeerUnreachableError("again")]
    errors[0].__cause__ = UnconfirmedCloseError()
    errors[1].__cause__ = then
    raft = Mock(id="n1")
    raft.get_configuration().configuration = [Mock(id="n2")]
    layer = Mock(try_connection=AsyncMock(side_effect=errors))
    trials = TlsTrials(raft, layer, Mock(), BackgroundTasks("n1"))
    await trials.answer()
    await until(lambda: layer.try_connection.await_count == 2, "the second try")
    assert [link.works for link in trials.links] == ([False] if is_blamed else [])
