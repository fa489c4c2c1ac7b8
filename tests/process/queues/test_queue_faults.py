"""Queues on three real hosts: under WSGI workers, ASGI workers and `rafthttp member`."""

from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import count
from threading import Event

import pytest

from harness.hosts import Hosts, gunicorn, paused, supervised, uvicorn
from harness.relays.server import LoopThread
from harness.servers.ports import free_ports
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp import (
    Client,
    MissedBroadcastsError,
    RaftError,
    StateMachine,
    command,
    form_cluster,
    query,
)
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.features.queues import calls
from rafthttp.testing.member_relay import MemberRelay

YEAR_SECONDS = 365 * 24 * 3600
WSGI = gunicorn(app="queued:wsgi", workers=2)
ASGI = uvicorn(app="queued:asgi", workers=2)
MEMBER = supervised(None, listens=True)
SERVERS = [
    replace(WSGI, variables={"QUEUED_SERVER": "wsgi"}),
    replace(ASGI, variables={**ASGI.variables, "QUEUED_SERVER": "asgi"}),
    replace(MEMBER, command=tuple(one.replace("shared:", "queued:") for one in MEMBER.command)),
]


class Shop(StateMachine):
    """What a client needs of `queued.Shop`, whose module would change this process."""

    @command
    def order(self, texts: list[str]) -> None: ...

    @query
    def ordered(self) -> list[str]: ...


class Site:
    """Hosts that know each other by relays, and a client that reaches them directly."""

    def __init__(self, stack, directory, clock_errors=(0, 0, 0)):
        self.runs_file = directory / "runs"
        self.runs_file.touch()
        variables = {"RUNS_FILE": str(self.runs_file)}
        self.hosts = hosts = Hosts(directory, SERVERS, variables=variables, is_formed=False)
        self._cut_off, self._relays = None, []
        self._loop = stack.enter_context(closing(LoopThread()))
        ports = [one for one in free_ports(6) if one not in [host.port for host in hosts]][:3]
        settings = form_cluster(directory, [f"127.0.0.1:{port}" for port in ports])
        for host, port, own, error in zip(hosts, ports, settings, clock_errors, strict=True):
            host.variables |= {**own, "CLOCK_ERROR": str(error)}
            self._relays.append(relay := MemberRelay(host.port, partial(self._is_cut, host.id)))
            self._loop.run(relay.listen(port))
            stack.callback(lambda relay=relay: self._loop.run(relay.close()))
        stack.enter_context(hosts)
        self.client = stack.enter_context(Client([host.address for host in hosts]))

    def _is_cut(self, receiver, sender):
        ends = {receiver, sender}
        return self._cut_off in ends and len(ends & {host.id for host in self.hosts}) == 2

    @contextmanager
    def cut_off(self, host):
        async def cut():
            for relay in self._relays:
                relay.cut()

        self._cut_off = host.id
        self._loop.run(cut())
        yield
        self._cut_off = None

    @contextmanager
    def paused(self, host):
        with paused(*host.processes()):
            yield

    @contextmanager
    def killed(self, host):
        host.crash()
        yield
        host.start()

    @contextmanager
    def gate(self, word):
        """Keep the tasks whose texts begin with a word from ending."""
        (file := self.runs_file.with_name(word)).touch()
        yield
        file.unlink()

    def runs(self, event):
        """Return the pids that have begun or ended each text, in their order."""
        found = defaultdict(list)
        for kind, text, pid in map(str.split, self.runs_file.read_text().splitlines()):
            if kind == event:
                found[text].append(int(pid))
        return found

    def figures(self, queue="task/work"):
        """Wait for a leader, and return the figures of a queue, or None."""

        def ask():
            with suppress(RaftError):
                return [self.client.internals.ask(calls.read_stats(queue))]

        return next(iter(wait_until(ask, "a leader answers")[0]), None)

    def wait_for_consumers(self):
        """They are two member processes and two ASGI workers."""
        for host in self.hosts:
            host.wait_ready()
        wait_until(lambda: (one := self.figures()) and one.consumers == 4, "all consume")

    def drain(self, queue="task/work"):
        wait_until(lambda: not self.figures(queue).size_bytes, f"{queue} is empty")


@pytest.fixture
def sites(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    with ExitStack() as stack:
        yield partial(Site, stack, tmp_path)


@contextmanager
def traffic(client):
    """Enqueue, order, publish and subscribe all the time. Yield the texts of the accepted tasks."""
    accepted, published, heard, ended = [], [], [], Event()

    def produce():
        for number in count():
            if ended.wait(0.05):
                return
            with suppress(RaftError):
                client.enqueue("work", f"task-{number}")
                accepted.append(f"task-{number}")
                client.call(Shop.order, [f"order-{number}"])
                accepted.append(f"order-{number}")
                published.append((client.publish("news", number), number))

    def listen():
        with suppress(StopIteration):
            while True:
                try:
                    number = next(news)
                except MissedBroadcastsError:
                    number = None
                heard.append((news.index, number))

    with ThreadPoolExecutor(2) as pool, client.subscribe("news", int) as news:
        producer, listener = pool.submit(produce), pool.submit(listen)
        try:
            yield accepted
            wait_until(lambda: published, "a broadcast is accepted")
        finally:
            ended.set()
        producer.result()
        wait_until(lambda: heard and heard[-1][0] >= published[-1][0], "the last one arrives")
    listener.result()
    assert [index for index, _ in heard] == sorted({index for index, _ in heard})
    numbers = [number for _, number in heard if number is not None]
    assert len(numbers) == len(set(numbers))
    for one in published:
        first = next(other for other in heard if other[0] >= one[0])
        assert first == one or first[1] is None, f"{one} is missing without a notice"


def check_runs(site, accepted, killed):
    """Check that nothing was lost, and that only the loss of a consumer has repeated a task."""
    site.drain()
    begun, orders = site.runs("begin"), site.client.call(Shop.ordered)
    assert {*accepted} - site.runs("end").keys() == set()
    assert sorted(orders) == sorted(text for text in begun if not text.startswith("task"))
    output = "".join(host.output() for host in site.hosts)
    removals = [line for line in output.splitlines() if "has removed a consumer" in line]
    for text, pids in begun.items():
        # In any order: a process that was paused with a task begins it after its successor.
        removed = {pid for pid in pids if any(f"[{pid}]" in line for line in removals)}
        assert sum(pid not in removed.union(killed) for pid in pids) <= 1, (text, pids)


@pytest.mark.parametrize(
    ("clock_errors", "shift"),
    [
        pytest.param((0, YEAR_SECONDS, 0), 0, id="ahead"),
        pytest.param((0, 0, -YEAR_SECONDS), 1, id="behind", marks=pytest.mark.soak),
        pytest.param((0, 0, 0), 2, id="right", marks=pytest.mark.soak),
    ],
)
def test_a_task_is_never_lost_and_repeated_only_after_its_consumer_was(sites, clock_errors, shift):
    site, killed = sites(clock_errors), set()
    with traffic(site.client) as accepted:
        for number, fault in enumerate((site.killed, site.paused, site.cut_off)):
            site.wait_for_consumers()
            victim, word = site.hosts[(number + shift) % 3], f"held{number}"
            own, texts = set(victim.processes()), [f"{word}-{one}" for one in range(30)]
            killed |= own if fault == site.killed else set()

            def runs_in_victim(texts=texts, own=own):
                begun = site.runs("begin")
                return [begun[text] for text in texts if own & set(begun[text])]

            with site.gate(word):
                site.client.call(Shop.order, texts)
                accepted += texts
                wait_until(runs_in_victim, f"{victim} runs some")
                with fault(victim):
                    wait_until(
                        lambda own=own: all(pids[-1] not in own for pids in runs_in_victim()),
                        f"others run the tasks of {victim}",
                    )
    site.wait_for_consumers()
    check_runs(site, accepted, killed)
    assert site.figures().dead == 0


def test_a_task_that_kills_its_process_is_the_only_dead_letter(sites):
    site = sites()
    site.wait_for_consumers()
    others = [f"beside-{number}" for number in range(9)]

    def has_dead_letter():
        for host in site.hosts:  # as a service manager and visitors do
            if not host.is_running:
                host.start()
            host.request("GET", "/raft/healthz", timeout=1)
        return site.figures().dead

    with site.gate("beside"):
        site.client.call(Shop.order, [*others, "poison"])
        wait_until(lambda: has_dead_letter() or len(site.runs("begin")["poison"]) > 2)
    wait_until(has_dead_letter, "the task is a dead letter")
    check_runs(site, others, killed=site.runs("begin")["poison"])
    (letter,) = site.client.internals.ask(calls.peek("task/work", dead=True))
    assert b"poison" in letter.body


def consume(site, stack, limit):
    """Return a consumer of the queue `mail`, its deliveries, and an event for its loss."""
    taken, lost = [], Event()
    consumer = ClientConsumer(site.client, taken.append, lost.set, ttl=6)
    stack.callback(consumer.close)
    consumer.set_prefetch(["mail"], limit)
    return consumer, taken, lost


def test_a_restart_of_all_members_repeats_no_task_of_a_living_client(sites):
    site = sites()
    with ExitStack() as stack:
        consumer, taken, lost = consume(site, stack, 10)
        for body in (b"a", b"b"):
            site.client.internals.ask(calls.put("mail", body))
        wait_until(lambda: len(taken) == 2)
        for host in site.hosts:
            host.crash()
        consumer.ack(taken[0].number)
        assert not lost.wait(7)  # the outage outlasts the lease
        site.hosts.start()
        site.client.internals.ask(calls.put("mail", b"c"))
        consumer.flush(TIMEOUT_SECONDS)
        wait_until(lambda: len(taken) > 2)
        assert [one.body for one in taken] == [b"a", b"b", b"c"]
        assert (site.figures("mail").done, site.figures("mail").held) == (1, 2)
        assert not lost.is_set()


def test_a_restore_under_living_consumers_loses_and_strands_nothing(sites, tmp_path):
    site, backup = sites(), str(tmp_path / "backup")
    first = min(site.hosts, key=lambda host: host.variables["RAFTHTTP_ADDRESS"])

    def run(*arguments):
        done = first.run("-m", "rafthttp", *arguments)
        assert done.returncode == 0, done.stderr

    with ExitStack() as stack:
        consumer, taken, _ = consume(site, stack, 2)
        bodies = [b"%d" % number for number in range(6)]
        for body in bodies:
            site.client.internals.ask(calls.put("mail", body))
        wait_until(lambda: len(taken) == 2)
        with site.gate("held"):
            site.client.call(Shop.order, ["held-0"])
            wait_until(lambda: site.runs("begin"))
            run("backup", backup, "--url", f"http://{site.hosts[2].address}")
            consumer.ack(taken[0].number)  # the backup knows nothing of this
            wait_until(lambda: len(taken) == 3)
            for host in site.hosts:
                host.crash()
                host.data_dir.rename(host.data_dir.with_suffix(".old"))
        run("restore", backup, "--members-are-stopped")
        taken_before = len(taken)
        site.hosts.start()

        def has_finished():
            for one in list(taken):
                consumer.ack(one.number)
            return not site.figures("mail").size_bytes

        wait_until(has_finished, "the consumer finishes all messages")
        assert sorted({one.body for one in taken}) == bodies
        assert bodies[0] in [one.body for one in taken[taken_before:]]
        wait_until(lambda: site.runs("end")["held-0"], "the task that was held runs again")


def test_an_unknown_task_waits_for_the_release_that_knows_it(sites):
    site = sites()
    site.wait_for_consumers()
    site.client.enqueue("later", "new-0")
    site.client.enqueue("work", "task-0")
    wait_until(lambda: site.runs("end")["task-0"])
    waiting = site.figures("task/later")
    assert (waiting.waiting, waiting.consumers, waiting.failures) == (1, 0, 0)
    host = site.hosts[0]
    host.stop()
    host.edit("queued.py", "# more tasks", 'node.task(name="later")(work)')
    host.start()
    host.wait_ready()
    assert wait_until(lambda: site.runs("end")["new-0"]) == [host.member()]
