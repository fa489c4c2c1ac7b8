"""A deployment learns how it has ended, and a corrected migration waits for all processes."""

import re

import pytest

from harness.pages import block
from harness.servers.deployments import deploy, until_detail
from harness.servers.typed_nodes import TypedNodes
from harness.state.linked_copies import LinkedHost
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import Node, ReplicaFailedError, StateMachine, command, migration
from rafthttp.member.releases.migration import Migrator
from rafthttp.node.member_process import feed
from rafthttp.raft.errors import RaftError
from rafthttp.version import VERSION

GUIDE = "docs/changes/deploy-a-change.md"


class Guests(StateMachine):
    names: list[str]

    @command
    def add(self, name: str) -> None:
        self.names.append(name)


class Faulty(Guests):
    version = 2

    @migration(version=2)
    def keep_last_names(self):
        self.names = [name.split()[1] for name in self.names]


class Corrected(Guests):
    version = 2

    @migration(version=2)
    def keep_last_names(self):
        self.names = [name.split()[-1] for name in self.names]


def without_numbers(line):
    return re.sub(r"\(\w{6}\)|[\d.]{5,}|(?<=n)\d", "", line)


def failed_trial_gauge(node):
    metrics = {metric.name: metric for metric in node.collector.collect()}
    return metrics["raft_release_trial_failed"].samples[0].value


@pytest.mark.wide
async def test_wait_follows_a_failed_trial_and_its_correction(tmp_path, run):
    async with TypedNodes(tmp_path, Guests) as nodes:
        await nodes.running[0].call(Guests.add, "Cher")
        await deploy(nodes, Faulty)
        code, text = await run(nodes.running[0], "release", "wait")
        assert code == 1
        assert "keep_last_names() raised IndexError" in text
        assert sorted(map(failed_trial_gauge, nodes.running.values())) == [0, 0, 1]

        await deploy(nodes, Corrected, 0, 1)
        await until_detail(nodes.running[0], "runs another program")
        code, text = await run(nodes.running[0], "release", "wait", "--timeout", "1s")
        assert code == 4
        assert "the members run different releases" in text

        await deploy(nodes, Corrected, 2)
        typed, shown = block(GUIDE, "release wait").strip().splitlines()
        code, text = await run(nodes.running[0], *typed.removeprefix("$ rafthttp").split())
        assert code == 0
        shown = shown.replace("…", VERSION)
        assert without_numbers(text.splitlines()[0]) == without_numbers(shown)


@pytest.mark.wide
async def test_wait_names_the_hold_after_an_interrupted_activation(tmp_path, run, monkeypatch):
    async def interrupt(*_):
        raise RaftError("interrupted")

    monkeypatch.setattr(Migrator, "_prepare_write", interrupt)
    async with TypedNodes(tmp_path, Guests) as nodes:
        await nodes.running[0].call(Guests.add, "Cher")
        await run(nodes.running[0], "release", "hold")
        await deploy(nodes, Corrected)
        _, text = await run(nodes.running[0], "release", "activate")
        assert "interrupted" in text
        _, text = await run(nodes.running[0], "release", "wait", "--timeout", "1s")
        assert "is held, until `rafthttp release activate`" in text


@pytest.mark.wide
async def test_a_member_with_others_is_not_advised_to_delete_its_data(tmp_path, monkeypatch):
    async with TypedNodes(tmp_path, Corrected) as nodes:
        await nodes.running[0].call(Guests.add, "Cher")
        await nodes.running[0].read()
    for name, value in nodes._settings[0].items():
        monkeypatch.setenv(name, value)
    with pytest.raises(ReplicaFailedError, match=r"older than its data.*the data are unchanged$"):
        await Node(Guests).start()


@pytest.mark.slow
async def test_a_worker_with_the_faulty_migration_is_reported(monkeypatch):
    monkeypatch.setattr(feed, "_RETURN_SECONDS", 0)
    async with LinkedHost() as host:
        node = await host.start(Node(Corrected))
        agreement = node._runner.parts().agreement
        await (await host.add(Corrected)).call(Guests.add, "Cher")
        ready_digest = agreement.hold.offer()
        assert not agreement.hold.report().has_other_workers
        faulty = await host.add(Faulty)
        await faulty.read()
        assert agreement.hold.report().has_other_workers
        assert agreement.hold.offer() != ready_digest
        await faulty.link.close()
        await until(lambda: agreement.hold.offer() == ready_digest)


@pytest.mark.wide
async def test_wait_does_not_wait_with_a_wrong_secret(tmp_path, run):
    (tmp_path / "wrong").touch(0o600)
    (tmp_path / "wrong").write_text("0123456789abcdef" * 4)
    async with TypedNodes(tmp_path, Guests) as nodes:
        for key in ("wrong", "missing"):
            code, text = await run(nodes.running[0], "release", "wait", "--timeout", "5s", key=key)
            assert code == 1
            assert "Waiting" not in text
        assert (await run(nodes.running[0], "release", "wait"))[0] == 0


@pytest.mark.wide
async def test_a_start_warns_of_a_migration_that_was_edited_after_it_ran(tmp_path, caplog):
    for machine in (Guests, Faulty, Corrected):
        assert "was edited" not in caplog.text
        # The call waits for the trial, which starts a process.
        async with Node(machine, data_dir=tmp_path, timeout=TIMEOUT_SECONDS) as node:
            await node.call(Guests.add, "Ann Lee")
    assert "keep_last_names() was edited after it ran" in caplog.text
