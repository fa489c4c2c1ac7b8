"""When a WSGI worker refuses its calls, and when it waits again."""

import asyncio
from types import SimpleNamespace

import pytest

from harness.waiting import until
from rafthttp.client import starvation
from rafthttp.client.order import LOCAL, NoMemberError
from rafthttp.client.starvation import Starvation
from rafthttp.raft.errors import ForwardError, Outcome, ShutdownError, TimedOutError
from rafthttp.state.sessions.pause_note import note_pause, tells_of_pause
from rafthttp.support.supervisor import BackgroundTasks

OWN, OTHER = "own:1", "other:1"
SILENT = ForwardError("no answer")
SILENT.__cause__ = TimeoutError()


class Cluster:
    """Stands for a node, too. At first, every request fails."""

    def __init__(self):
        self.errors = dict.fromkeys((LOCAL, OWN, OTHER), TimedOutError("no leader"))
        self.worker = SimpleNamespace(shared_address=OWN, delays_member=False)
        self.tasks = BackgroundTasks("client")

    def client(self):
        return Starvation(self, self.worker, [OWN, OTHER], self.ask, self.tasks)

    async def ask(self, address, request, seconds):
        await asyncio.sleep(0)
        return self.errors[address]


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(starvation, "_FIRST_READ_SECONDS", 0.001)
    monkeypatch.setattr(starvation, "_KNOCK_SECONDS", 0.001)
    monkeypatch.setattr(starvation, "_REFUSAL_SECONDS", 3600)
    return Cluster()


@pytest.mark.parametrize("reader", [LOCAL, OTHER])
async def test_all_clients_of_a_node_are_refused_until_a_member_reads(cluster, caplog, reader):
    client = cluster.client()
    client.suspect()
    await until(client.refusal)
    assert cluster.client().refusal().outcome is Outcome.DEFINITE
    cluster.errors[reader] = None
    await until(lambda: not cluster.tasks.tasks)
    assert client.refusal() is None
    assert caplog.text.count("no worker of this host is free") == 1


@pytest.mark.parametrize(
    "errors",
    [
        {OWN: None},
        {LOCAL: None},
        {OTHER: None},
        {LOCAL: NoMemberError("it starts")},
        {LOCAL: SILENT},
    ],
    ids=["a free worker", "a leader", "another host answers", "no member", "a silent member"],
)
async def test_calls_wait_if_that_hinders_nobody(cluster, caplog, errors):
    cluster.errors.update(errors)
    cluster.client().suspect()
    await until(lambda: not cluster.tasks.tasks)
    assert "no worker" not in caplog.text


@pytest.mark.parametrize("is_paused", [True, False])
async def test_a_refusal_tells_of_the_pause_that_the_member_knows_of(cluster, is_paused):
    cluster.errors[LOCAL] = TimedOutError(note_pause("no leader", is_paused=is_paused))
    client = cluster.client()
    client.suspect()
    refusal = await until(client.refusal)
    assert (type(refusal), tells_of_pause(refusal)) == (starvation.StarvedError, is_paused)
    await cluster.tasks.close()


async def test_a_program_that_is_no_wsgi_worker_never_looks(cluster):
    cluster.worker.shared_address = None
    cluster.client().suspect()
    assert cluster.tasks.tasks == []


@pytest.mark.parametrize("other", [None, SILENT])
async def test_a_blocked_loop_makes_way_for_its_member_unless_others_answer(cluster, other):
    cluster.worker.delays_member = True
    cluster.errors.update({LOCAL: NoMemberError("it has ended"), OTHER: other})
    client = cluster.client()
    client.suspect()
    await until(lambda: client.is_refusing or not cluster.tasks.tasks)
    assert client.is_refusing is (other is not None)
    await cluster.tasks.close()


async def test_calls_get_the_error_of_a_stopped_member_while_no_other_reads(cluster, caplog):
    cluster.errors[LOCAL] = ShutdownError("add() raised MemoryError")
    client = cluster.client()
    client.suspect()
    await until(client.refusal)
    refusal = cluster.client().refusal()
    assert isinstance(refusal, ShutdownError)
    assert (str(refusal), refusal.outcome) == ("add() raised MemoryError", Outcome.DEFINITE)
    assert "no worker" not in caplog.text
    await cluster.tasks.close()


async def test_calls_go_to_other_members_if_only_this_one_has_stopped(cluster):
    cluster.errors.update({LOCAL: ShutdownError("add() raised MemoryError"), OTHER: None})
    client = cluster.client()
    client.suspect()
    await until(lambda: client.is_refusing or not cluster.tasks.tasks)
    assert client.refusal() is None
