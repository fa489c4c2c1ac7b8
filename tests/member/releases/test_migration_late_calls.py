"""A call that was encoded before a converting release, and arrives after it, changes nothing."""

from decimal import Decimal

import pytest

from harness.servers.deployments import deploy
from harness.servers.typed_nodes import TypedNodes
from harness.state.paused_shops import CentShop, EuroShop
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import Outcome, VersionError


@pytest.mark.wide
async def test_a_late_call_in_cents_is_refused_and_leaves_its_key_to_the_new_release(tmp_path):
    async with TypedNodes(tmp_path, CentShop) as nodes:
        await nodes.running[0].call(CentShop.add, 450)
        old = nodes.running[0]._typed.fsm
        method, entry = old.encode(CentShop.add, (100,), {})
        await deploy(nodes, EuroShop)
        node = nodes.running[0]
        await until(lambda: not node._typed.fsm.rules.differ, "the activation")

        answer = await node._typed.calls.replicate(entry, TIMEOUT_SECONDS, "key", None)

        with pytest.raises(VersionError) as raised:
            old.result(method, answer)
        assert raised.value.outcome is Outcome.DEFINITE
        assert await node.call_once("key", EuroShop.add, Decimal(1)) == 2
        for member in nodes.running.values():
            assert await member.call(EuroShop.total) == Decimal("5.50")
