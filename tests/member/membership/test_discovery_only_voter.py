"""A restored server leads only if all others were empty at one moment."""

from types import SimpleNamespace
from typing import Any

from rafthttp import ServerAddress, ServerID
from rafthttp.member.membership.discovery import wait_until_empty
from rafthttp.member.membership.formation import Introduction, Stage


async def test_the_others_must_be_empty_twice_in_a_row_with_the_same_disks() -> None:
    script = [("a", Stage.EMPTY), ("a", Stage.MEMBER), *[(disk, Stage.EMPTY) for disk in "bcc"]]

    async def introduce(address: ServerAddress, _: float) -> bytes:
        disk, stage = script.pop(0)
        return Introduction(ServerID("n2"), address, 32 * disk, stage, ()).pack()

    layer: Any = SimpleNamespace(introduce=introduce)
    await wait_until_empty(layer, [ServerAddress("127.0.0.1:2")], lambda _: None)
    assert not script
