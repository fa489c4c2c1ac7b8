"""The page about looking at the state, followed as it is printed."""

import json
import shutil
from textwrap import indent

import pytest

from harness.pages import block, follow, inline

PAGE = "docs/state/shared-state.md"


@pytest.mark.wide
@pytest.mark.process
@pytest.mark.skipif(shutil.which("jq") is None, reason="jq is not installed")
def test_the_state_is_shown_exported_and_corrected():
    shop = block(PAGE, "class Shop")
    start, _ = block(PAGE, "$ rafthttp member").split("\n", 1)
    with follow(PAGE) as reader:
        reader.save("shop.py", shop)
        reader.save("order.py", block(PAGE, "Shop.place"))
        reader.run(block(PAGE, "$ rafthttp member"))
        reader.run(block(PAGE, "stands for what may be a secret"))
        reader.run(block(PAGE, "--field total"))
        reader.run(block(PAGE, "@csv"))
        reader.run(block(PAGE, "monday.json"))
        exported = json.loads((reader.directory / "monday.json").read_text())
        assert exported["orders"]["1"]["voucher_token"] == "made-up"

        reader.save("look.py", block(PAGE, "open_backup"))
        output = reader.enter(inline(PAGE, "python -i"), then="print(shop.total)\n")
        assert output.startswith("12.50\n19.50\n")

        method = indent(block(PAGE, "def correct_customer"), "    ")
        reader.save("shop.py", shop.replace("\n\nnode =", f"\n{method}\n\nnode ="))
        reader.interrupt(reader.servers[0])
        reader.run(start)
        reader.save("correct.py", block(PAGE, "Shop.correct_customer"))
        reader.enter("python correct.py")
        assert '"Ann"' in reader.enter("rafthttp dump --url http://127.0.0.1:8000")
        assert "belongs to 'Ann'" in reader.run("$ python correct.py", exit_code=1)
