"""The page about looking at the state, block by block."""

import asyncio
import json
import shutil
import sys
import textwrap
from decimal import Decimal

import pytest

from harness.pages import Terminal, block, run_python
from harness.servers.typed_nodes import TypedNodes

PAGE = "docs/how-to/building/look-at-the-state.md"


@pytest.mark.wide
@pytest.mark.skipif(shutil.which("jq") is None, reason="jq is not installed")
async def test_the_state_is_shown_exported_and_corrected(tmp_path, monkeypatch):
    method = textwrap.indent(block(PAGE, "def correct_customer"), "    ")
    shop = await run_python(f"{block(PAGE, 'class Shop')}\n{method}")
    monkeypatch.setitem(sys.modules, "shop", shop)
    async with TypedNodes(tmp_path, shop.Shop, 1) as nodes:
        node = nodes.running[0]
        await node.call(shop.Shop.place, shop.Order("Anm", Decimal("12.50"), "made-up"))
        await node.call(shop.Shop.place, shop.Order("Bob", Decimal("7.00")))
        monkeypatch.setenv("RAFTHTTP_MEMBERS", node.address)
        monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
        with Terminal(tmp_path, {"127.0.0.1:8000": node.address}) as terminal:
            for code in (
                "$ rafthttp backup monday.tar.gz --url http://127.0.0.1:8000\n",
                block(PAGE, "stands for what may be a secret"),
                block(PAGE, "--field total"),
                block(PAGE, "@csv"),
                block(PAGE, "monday.json"),
            ):
                await asyncio.to_thread(terminal.run, code)
        monkeypatch.chdir(tmp_path)
        assert (await run_python(block(PAGE, "open_backup"))).shop.total == Decimal("19.50")
        script = block(PAGE, "with Client()")
        await asyncio.to_thread(asyncio.run, run_python(script))
        assert (await node.read()).orders[1].customer == "Ann"
        with pytest.raises(ValueError, match="belongs to 'Ann'"):
            await node.call(shop.Shop.correct_customer, 1, "Anm", "Anne")
    exported = json.loads((tmp_path / "monday.json").read_text())
    assert exported["orders"]["1"]["voucher_token"] == "made-up"
