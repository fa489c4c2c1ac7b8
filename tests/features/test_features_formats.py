"""The bytes that the features store and send. Other releases read them."""

import json
import re
from io import BytesIO
from pathlib import Path
from zlib import crc32

import msgspec
import pytest

from harness.servers.typed_nodes import Empty, EmptyFSM
from harness.servers.worker_nodes import WorkerNode
from harness.waiting import until
from rafthttp import Log, Node, StateMachine
from rafthttp.features.cache.local.reader import ReadCounts, Tally
from rafthttp.features.cache.operations import Census, Fetch, Peek, UseCache
from rafthttp.features.cache.requests import CacheRequests
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.jobs import requests as jobs
from rafthttp.features.locks import requests as locks
from rafthttp.features.locks.holders import FindHolder, ListLocks, RevokeClaim, UseLocks
from rafthttp.features.queues import operations as queues
from rafthttp.host.copy import worker_parts
from rafthttp.host.protocol import questions
from rafthttp.member.operations.client_format import Resume
from rafthttp.raft.types import LogType
from rafthttp.state.replica.active_rules import encode_activation
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.sessions.envelope import SessionRequest

SNAPSHOT = Path(__file__).with_name("cluster.snapshot")
QUESTION = (
    b'{"seconds": null, "to": null, "must_be_ready": false, "commands": 0, "failures": {}, '
    b'"subject": "", "force": false, "stale": false, '
)


def snapshot_of(fsm):
    sink = BytesIO()
    fsm.snapshot().persist(sink)
    return sink.getvalue()


def used_state(activation=None):
    fsm = TypedFSM(StateMachine, ClusterState)
    fsm.apply(Log(1, 1, LogType.COMMAND, activation or fsm.activation(), appended_at_ns=10**18))
    calls = [
        (ClusterState.acquire, "job/a", "n1", "r1", 10.0),
        (ClusterState.acquire, "job/a", "n2", "r2", 10.0),
        (ClusterState.withdraw, "b", "r3"),
        (ClusterState.declare, {"job/a": "once"}, []),
        (ClusterState.change_cache, 0, CacheRequests().store("key", "value", 60, True).data),
    ]
    for index, (function, *args) in enumerate(calls, 2):
        _, entry = fsm.encode(function, args, {})
        fsm.apply(Log(index, 1, LogType.COMMAND, entry, appended_at_ns=10**18 + index))
    return fsm


def test_the_schema_has_its_digest_and_its_commands():
    assert TypedFSM(StateMachine, ClusterState).digest.hex() == "a7c23b0d3d4ce58c7cf60232ff04a58d"
    names = """acquire activate begin begin_attempt begin_drain begin_pause change_cache
        change_queues compare confirm_lease_members consume declare end end_attempt end_drain
        end_pause expire expire_all find_holders mark_cache_reads note_task_marks poll_clocks
        record_silences release renew renew_all_for renew_for report_clock request_run revoke_claim
        rewind_cache share_cache trim_cache unshare_cache withdraw"""
    assert sorted(ClusterState._define().commands()) == [f"raft.{one}" for one in names.split()]


def test_an_applications_release_has_the_name_that_earlier_versions_give_it():
    class Counter(StateMachine):
        count: int

    assert TypedFSM(Counter, ClusterState).release == "1 (a53815)"


def test_a_snapshot_has_its_bytes():
    assert crc32(snapshot_of(used_state())) == 0xD8138E2E


def test_a_snapshot_of_version_6_is_restored():
    restored = TypedFSM(StateMachine, ClusterState)
    restored.restore(BytesIO(SNAPSHOT.read_bytes()))
    used = used_state(encode_activation(restored.cluster.schemas))
    assert crc32(snapshot_of(used)) == 0xF7D8C23B
    assert vars(restored.cluster) | {"schemas": None} == vars(used.cluster) | {"schemas": None}
    assert snapshot_of(restored) == SNAPSHOT.read_bytes()
    assert restored.cluster.queues == {"job/a": [2, 3]}


@pytest.mark.parametrize(
    ("request_", "plain"),
    [
        (
            UseCache(b"op", None, True, 7, 8.0, seconds_left=9.0, answer_bytes_max=5),
            ["usecache", b"op", None, True, 7, 8.0, "", 9.0, 5],
        ),
        (
            UseCache(b"op", SessionRequest(b"s", 2, 1), False),
            ["usecache", b"op", [b"s", 2, 1], False, None, None, "", None, None],
        ),
        (Resume(b"ticket", 9.0), ["resume", b"ticket", 9.0]),
        (Fetch("n", ["k"]), ["fetch", "n", ["k"]]),
        (Peek("n", ["k"]), ["peek", "n", ["k"]]),
        (Census("n"), ["census", "n"]),
        (ReadCounts({"n": Tally(1, 2, 3, 4, 5)}, [], {}), [{"n": [1, 2, 3, 4, 5]}, [], {}]),
        (ReadCounts({}, [], {"n": ["k"]}), [{}, [], {"n": ["k"]}]),
        (locks.Acquire("a", "r", 1.0, 0.5), ["acquire", "a", "r", 1.0, 0.5]),
        (locks.Renew(7), ["renew", 7]),
        (locks.Release("a", "r"), ["release", "a", "r"]),
        (locks.Change([locks.Release("a", "r")]), ["change", [["release", "a", "r"]]]),
        (locks.RenewAll([7]), ["renewall", [7]]),
        (locks.RenewFor(7, 0.5, 2, ((8, 1.5, 3),)), ["renewfor", 7, 0.5, 2, [[8, 1.5, 3]]]),
        (locks.Wait([7], 0.5), ["wait", [7], 0.5]),
        (locks.Look("a", 7, True), ["look", "a", 7, True]),
        (
            UseLocks(b"op", None, False),
            ["uselocks", b"op", None, False, None, None, "", None, None],
        ),
        (FindHolder("a"), ["findholder", "a"]),
        (ListLocks("p", None, 5), ["listlocks", "p", None, 5]),
        (RevokeClaim("a", 7, False), ["revokeclaim", "a", 7, False]),
        (
            jobs.UseJobs(b"op", None, False),
            ["usejobs", b"op", None, False, None, None, "", None, None],
        ),
        (jobs.RequestRun("a"), ["requestrun", "a"]),
        (jobs.ReadProgress("a"), ["readprogress", "a"]),
        (queues.Cancel("q", "k"), ["cancel", "q", "k"]),
        (
            queues.UseQueues(b"op", None, False, trace="t"),
            ["usequeues", b"op", None, False, None, None, "t", None, None],
        ),
        (
            queues.PutTraced("q", b"b", -1, 2, None, "k", 3, True, "t"),
            ["puttraced", "q", b"b", -1, 2, None, "k", 3, True, "t"],
        ),
        (
            queues.Put("q", b"b", -1, 2, None, "k", 3, True),
            ["put", "q", b"b", -1, 2, None, "k", 3, True],
        ),
        (
            queues.PutBatch([queues.Put("q", b"b", -1, 2, None, "k", 3, True)]),
            ["putbatch", [["put", "q", b"b", -1, 2, None, "k", 3, True]]],
        ),
        (
            queues.PutNewValues("q", b"b", -1, 2, None, "k", 3, True, "t"),
            ["putnewvalues", "q", b"b", -1, 2, None, "k", 3, True, "t"],
        ),
        (queues.Publish("t", b"b"), ["publish", "t", b"b"]),
        (queues.PublishNewValues("t", b"b"), ["publishnewvalues", "t", b"b"]),
        (queues.Purge("q", True), ["purge", "q", True]),
        (queues.Revive("q", [1]), ["revive", "q", [1]]),
        (queues.Limit("q", 1), ["limit", "q", 1]),
        (queues.DeclareSchedule("s", {"e": 1}), ["declareschedule", "s", {"e": 1}]),
        (
            queues.SendRun("s", "e", 1, 2, [queues.Publish("t", b"b")]),
            ["sendrun", "s", "e", 1, 2, [["publish", "t", b"b"]]],
        ),
        (
            queues.Timely(9, queues.Put("q", b"b", 0, 2, None, "", 0, False)),
            ["timely", 9, ["put", "q", b"b", 0, 2, None, "", 0, False]],
        ),
        (queues.Join("c", "n1", 1.0), ["join", "c", "n1", 1.0]),
        (
            queues.Work("c", 1, 2, ({"q": 3}, 4), [(5, 7, "done", 6, "e")], ["r"], False),
            ["work", "c", 1, 2, [{"q": 3}, 4], [[5, 7, "done", 6, "e"]], ["r"], False],
        ),
        (
            queues.Update(
                "c", 1, 2, None, [queues.Settlement(5, 7, "lost")], [], False, 3, True, False
            ),
            ["update", "c", 1, 2, None, [[5, 7, "lost", 0, "", b""]], [], False, 3, True, False],
        ),
        (
            queues.UpdateWithBegins("c", 1, 2, None, [], [], False, 3, True, False, [5]),
            ["updatewithbegins", "c", 1, 2, None, [], [], False, 3, True, False, [5]],
        ),
        (queues.Finish("c", 5, 7, 9), ["finish", "c", 5, 7, 9]),
        (queues.Receive("c", 1, 2), ["receive", "c", 1, 2]),
        (queues.ReceiveTraced("c", 1, 2), ["receivetraced", "c", 1, 2]),
        (queues.Listen(["t"], 1), ["listen", ["t"], 1]),
        (queues.Count(None, "p", "a"), ["count", None, "p", "a"]),
        (queues.Find("q", 1), ["find", "q", 1]),
        (queues.Peek("q", True, 1), ["peek", "q", True, 1]),
    ],
)
def test_a_request_of_a_client_has_its_bytes(request_, plain):
    assert msgspec.msgpack.encode(request_) == msgspec.msgpack.encode(plain)


async def test_the_questions_of_a_worker_have_their_bytes(monkeypatch):
    empty = QUESTION + b'"jobs": [], "reads": {}}'
    assert questions.encode(questions.WorkerQuestion()) == empty
    monkeypatch.setattr(worker_parts, "_REPORT_SECONDS", 0.05)
    sent = []
    async with WorkerNode(Empty) as node:
        link = node._runner.worker._link
        call = link.call
        monkeypatch.setattr(link, "call", lambda *args: sent.append(args[:2]) or call(*args))
        await node.cache.get("a")
        await until(lambda: sent, "the worker reports")
        assert sent == [("report", QUESTION + b'"jobs": [], "reads": {"default": [0, 1]}}')]
        await node.job.stop()
        node.job(once=True, name="a")(lambda _: None)
        await until(lambda: len(sent) >= 3, "the worker reports its job")
    job = (
        b'{"name": "a", "schedule": "once", "runs_on": null, "last_run": null, "last_on": null,'
        b' "outcome": null, "error": null, "failures": 0, "next_run": null, "is_overdue": false}'
    )
    report = QUESTION + b'"jobs": [' + job + b'], "reads": {}}'
    assert sent[1:3] == [("job_names", empty), ("report", report)]


async def test_a_report_and_an_overview_have_their_fields():
    async with Node() as node:
        await node.cache.set("a", 1)
        await node.cache.get("a")
        async with node.lock("a"):
            overview = msgspec.json.encode(await node.overview())
        report = node._runner.running.monitor.answer().body
    fields = ["report", "health", "clock", "terms", "statuses", "unix_time", "reads"]
    assert list(json.loads(report)) == fields
    assert report.endswith(b'"reads": {"default": [1, 0]}}')
    overview = re.sub(rb'"(since|age)":[\d.e-]+', rb'"\1":0', overview)
    assert overview.endswith(
        b'}],"jobs":{"total":0,"failing":0,"overdue":0,"listed":[]},'
        b'"locks":{"held":1,"awaited":0,"waiters":0,"listed":[],'
        b'"holders":[{"name":"a","holder":"n1","since":0,"age":0}]},'
        b'"stale_warning":null,'
        b'"cache":{"total":1,"keys":1,"size_bytes":209,"evictions":0,"listed":[{"name":"default",'
        b'"keys":1,"size_bytes":209,"size_bytes_max":67108864,"hits":1,"misses":0,"evictions":0}],'
        b'"local_reads":[]},'
        b'"queues":{"total":0,"waiting":0,"dead":0,"unserved":0,"size_bytes":0,'
        b'"size_bytes_max":268435456,"listed":[]},"is_member":true}'
    )


async def test_an_overview_of_an_fsm_has_the_same_fields():
    async with Node(EmptyFSM()) as node:
        overview = msgspec.json.encode(await node.overview())
    assert overview.endswith(
        b',"locks":null,"stale_warning":null,"cache":null,"queues":null,"is_member":true}'
    )
    assert b'],"jobs":null,"locks"' in overview
