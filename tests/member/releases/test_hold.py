"""A hold keeps the active release in force until an operator activates the new one."""

import asyncio
import shutil
from unittest.mock import AsyncMock

import pytest

from harness.servers.deployments import guard_of
from harness.servers.typed_nodes import TypedNodes
from harness.state.shop_releases import call, compare_often
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import Node, StateMachine, VersionError, cli, command
from rafthttp.member import agreement
from rafthttp.member.operations import releases
from rafthttp.member.releases import activation, filled, hold
from rafthttp.member.releases.hold_file import has_hold, store_hold


class Seats(StateMachine):
    taken: list[str]

    @command
    def book(self, seat: str) -> None:
        self.taken.append(seat)


class NewSeats(StateMachine):
    version = 2
    oldest = 1
    taken: list[str]
    boxes: list[str]

    @command
    def book(self, seat: str) -> None:
        self.taken.append(seat)
        if seat.startswith("box"):
            self.boxes.append(seat)

    @command
    def free(self, seat: str) -> None:
        self.taken.remove(seat)


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    compare_often(monkeypatch)
    monkeypatch.setattr(filled, "_PAUSE_SECONDS", 0.01)


def is_waiting(node):
    return node._typed.fsm.rules.differ


async def deploy(nodes, machine, *numbers):
    for number in numbers or sorted(nodes.running):
        await nodes.stop(number)
        await nodes.start(number, machine)
        await nodes.running[number].read()
    return nodes.running[0]


@pytest.mark.slow
async def test_a_hold_from_before_the_first_start_delays_only_later_releases(tmp_path, capsys):
    assert cli.run(["release", "hold", "--data-dir", str(tmp_path)]) == 0
    assert "has no data yet" in capsys.readouterr().err
    async with Node(Seats, data_dir=tmp_path) as node:
        await node.call(Seats.book, "a")
    async with Node(NewSeats, data_dir=tmp_path) as node:
        await node.call(NewSeats.book, "b")
        with pytest.raises(VersionError, match=r"Nothing was done.*`rafthttp release activate`"):
            await node.call(NewSeats.free, "a")
        assert "A new release waits on n1." in (await node.overview()).detail
    async with Node(Seats, data_dir=tmp_path) as node:
        assert (await node.read()).taken == ["a", "b"]


def test_a_wrong_directory_is_refused_and_only_force_removes_the_file(tmp_path, capsys):
    store_hold(tmp_path, is_held=True)
    activate = ["release", "activate", "--data-dir", str(tmp_path)]
    assert (cli.run(activate), has_hold(tmp_path)) == (2, True)
    assert (cli.run([*activate, "--force"]), has_hold(tmp_path)) == (0, False)
    (tmp_path / "app.py").touch()
    for name, cause in {"": "other files", "typo": "No such", "app.py": "Not a directory"}.items():
        assert cli.run(["release", "hold", "--data-dir", str(tmp_path / name)]) == 1
        assert cause in capsys.readouterr().err
    assert [path.name for path in tmp_path.iterdir()] == ["app.py"]


@pytest.mark.parametrize(
    ("name", "seat", "boxes"),
    [("book", "box", ["box"]), pytest.param("free", "a", [], marks=pytest.mark.slow)],
)
async def test_a_sole_member_waits_for_a_command_of_its_application(tmp_path, name, seat, boxes):
    async with Node(Seats, data_dir=tmp_path) as node:
        await node.call(Seats.book, "a")
    node = Node(NewSeats, data_dir=tmp_path)
    node._typed.fsm.waits_for_use = True
    async with node:
        await node.cache.set("key", "value")
        async with node.lock("migration"):
            assert (await node.read()).taken == ["a"]
        assert "when it is first used" in (await node.overview()).detail
        await call(node, name, seat)
        assert not is_waiting(node)
        assert (await node.read()).boxes == boxes


@pytest.mark.wide
async def test_several_members_do_not_wait_for_a_use(tmp_path):
    def declare(_, node):
        node._typed.fsm.waits_for_use = True

    async with TypedNodes(tmp_path, Seats, declare=declare) as nodes:
        await call(nodes.running[0], "book", "a")
        node = await deploy(nodes, NewSeats)
        await until(lambda: not is_waiting(node), "the release is active")


@pytest.mark.wide
async def test_a_member_that_was_down_or_has_lost_its_disk_gets_the_hold(tmp_path, run):
    async with TypedNodes(tmp_path, Seats) as nodes:
        await call(nodes.running[0], "book", "a")
        await nodes.stop(2)
        code, text = await run(nodes.running[0], "release", "hold")
        assert (code, "held on n1, n2," in text, "n3 does not answer" in text) == (0, True, True)
        code, text = await run(nodes.running[0], "release", "activate", "--force")
        assert (code, "any hold stays: n3 does not answer" in text) == (3, True), text
        await nodes.start(2, NewSeats)
        await until(lambda: has_hold(tmp_path / "n3"), "n3 has the hold")
        code, text = await run(nodes.running[0], "release", "activate")
        assert (code, "runs another program" in text) == (3, True), text

        node = await deploy(nodes, NewSeats, 0, 1)
        await nodes.stop(2)
        shutil.rmtree(tmp_path / "n3")
        await nodes.start(2, NewSeats)
        await until(lambda: has_hold(tmp_path / "n3"), "the new disk has the hold")
        await call(node, "book", "b")
        assert is_waiting(node)


@pytest.mark.wide
async def test_a_leader_passes_its_hold_on_before_it_leaves(tmp_path, monkeypatch):
    monkeypatch.setattr(hold.ReleaseHold, "spread", AsyncMock())  # as before the next round
    monkeypatch.setattr(agreement, "ANSWER_SECONDS", TIMEOUT_SECONDS)
    async with TypedNodes(tmp_path, Seats, size=2) as nodes:
        await call(nodes.running[0], "book", "a")
        leader = await until(lambda: [one for one in nodes.running.values() if one.health()])
        store_hold(tmp_path / leader[0].id, is_held=True)
        await leader[0].leave()
        assert all(has_hold(tmp_path / name) for name in ("n1", "n2"))


@pytest.mark.wide
async def test_copies_that_differ_keep_a_release_from_becoming_final(tmp_path, run):
    async with TypedNodes(tmp_path, Seats, size=2) as nodes:
        await call(nodes.running[0], "book", "a")
        await run(nodes.running[0], "release", "hold")
        node = await deploy(nodes, NewSeats)
        await until(lambda: all(guard_of(one).is_confirmed for one in nodes.running.values()))
        node._typed.fsm.application.taken.append("only here")
        await call(node, "book", "box")
        await until(lambda: all(guard_of(one).dispute for one in nodes.running.values()))
        code, text = await run(node, "release", "activate")
        assert (code, "n1 and n2 differ" in text, "NewSeats.boxes" in text) == (1, True, True), text
        assert is_waiting(node)
        assert (await run(node, "release", "activate", "--force"))[0] == 0


@pytest.mark.wide
async def test_a_filled_field_is_named_and_needs_force(tmp_path, run, caplog):
    async with TypedNodes(tmp_path, Seats, size=1) as nodes:
        await call(nodes.running[0], "book", "a")
        for role, expected in (("client", 1), ("admin", 0)):
            secret = str(tmp_path / "secret")
            cli.run(["secret", str(tmp_path / role), f"--{role}", "--secret-file", secret])
            assert (await run(nodes.running[0], "release", "hold", key=role))[0] == expected
            assert has_hold(tmp_path / "n1") == (role == "admin")
        node = await deploy(nodes, NewSeats)
        await call(node, "book", "box 1")
        node = await deploy(nodes, NewSeats)  # from a snapshot, which keeps the value
        await until(lambda: node._runner.parts().agreement.hold.filled.names, "a search")
        await until(lambda: "commands have filled NewSeats.boxes" in caplog.text, "a warning")
        assert "Commands have filled NewSeats.boxes" in (await run(node, "status"))[1]
        assert (await run(node, "release", "activate", "--force", key="client"))[0] == 1
        code, text = await run(node, "release", "activate", key="admin")
        assert (code, "NewSeats.boxes" in text, "add --force" in text) == (1, True, True)
        assert is_waiting(node)
        code, text = await run(node, "release", "activate", "--force", key="admin")
        assert (code, "has reset NewSeats.boxes" in text) == (0, True)
        assert (await node.read()).boxes == []
        assert not has_hold(tmp_path / "n1")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "step"), [(releases, "_activate_release"), (activation.Activator, "write_activation")]
)
async def test_no_write_is_discarded_that_comes_during_the_activation(
    tmp_path, run, monkeypatch, owner, step
):
    original = getattr(owner, step)
    writes = []

    async def after_a_write(*arguments, **options):
        if not writes:  # `run` may repeat the command
            writes.append(asyncio.create_task(call(node, "book", "box")))
        await asyncio.wait(writes, timeout=0.3 if step == "write_activation" else None)
        return await original(*arguments, **options)

    async with TypedNodes(tmp_path, Seats, size=1) as nodes:
        await call(nodes.running[0], "book", "a")
        await run(nodes.running[0], "release", "hold")
        node = await deploy(nodes, NewSeats)
        await call(node, "book", "b")
        monkeypatch.setattr(owner, step, after_a_write)
        code, text = await run(node, "release", "activate")
        assert code == (0 if step == "write_activation" else 1), text
        await asyncio.gather(*writes)
        await call(node, "book", "c")
        assert (await node.read()).boxes == ["box"]


@pytest.mark.wide
async def test_a_hold_that_one_member_cannot_end_stays_for_all(tmp_path, run, monkeypatch):
    def store_except_on_n2(data_dir, *, is_held):
        if data_dir.name == "n2":
            raise PermissionError(13, "Permission denied")
        store_hold(data_dir, is_held=is_held)

    directories = [tmp_path / name for name in ("n1", "n2", "n3")]
    async with TypedNodes(tmp_path, Seats) as nodes:
        await call(nodes.running[0], "book", "a")
        await run(nodes.running[0], "release", "hold")
        node = await deploy(nodes, NewSeats)
        monkeypatch.setattr(hold, "store_hold", store_except_on_n2)
        code, text = await run(node, "release", "activate")
        assert code == 4, text
        assert "is active, but the hold may remain: n2 has failed" in text
        await call(node, "free", "a")
        await until(lambda: all(map(has_hold, directories)), "all have the hold again")
        monkeypatch.setattr(hold, "store_hold", store_hold)
        code, text = await run(node, "release", "activate")
        assert (code, "was already active" in text) == (0, True)
        assert not any(map(has_hold, directories))
