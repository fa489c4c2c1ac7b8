"""The page on shared state, followed as it is printed."""

import json
import shutil
from textwrap import indent

import pytest

from harness.pages import block, blocks, follow, inline

PAGE = "docs/state/shared-state.md"


@pytest.mark.wide
@pytest.mark.skipif(shutil.which("jq") is None, reason="jq is not installed")
def test_a_reader_books_a_seat_lays_out_modules_and_corrects_a_value():
    with follow(PAGE) as reader:
        book_a_seat(reader)
        run_the_modules(reader)
        export_and_correct(reader)


def book_a_seat(reader):
    reader.save("booking.py", block(PAGE, "class Seats"))
    reader.run(block(PAGE, "$ python booking.py"))


def run_the_modules(reader):
    for code in blocks(PAGE, "python"):
        if code.startswith("# shop/"):
            reader.save(code.splitlines()[0].removeprefix("# "), code)
    reader.enter(inline(PAGE, "pip install"))
    reader.run(block(PAGE, "$ uvicorn"))
    reader.servers[-1].wait_for("receipt for tea")
    reader.interrupt(reader.servers[-1])


def export_and_correct(reader):
    store = block(PAGE, "class Store")
    start, _ = block(PAGE, "$ rafthttp member").split("\n", 1)
    reader.save("store.py", store)
    reader.save("order.py", block(PAGE, "Store.place"))
    reader.run(block(PAGE, "$ rafthttp member"))
    reader.run(block(PAGE, "stands for what may be a secret"))
    reader.run(block(PAGE, "--field total"))
    reader.run(block(PAGE, "@csv"))
    reader.run(block(PAGE, "monday.json"))
    exported = json.loads((reader.directory / "monday.json").read_text())
    assert exported["orders"]["1"]["voucher_token"] == "made-up"

    reader.save("look.py", block(PAGE, "open_backup"))
    output = reader.enter(inline(PAGE, "python -i"), then="print(store.total)\n")
    assert output.startswith("12.50\n19.50\n")

    method = indent(block(PAGE, "def correct_customer"), "    ")
    reader.save("store.py", store.replace("\n\nnode =", f"\n{method}\n\nnode ="))
    reader.interrupt(reader.servers[-1])
    reader.run(start)
    reader.save("correct.py", block(PAGE, "Store.correct_customer"))
    reader.enter("python correct.py")
    assert '"Ann"' in reader.enter("rafthttp dump --url http://127.0.0.1:8000")
    assert "belongs to 'Ann'" in reader.run("$ python correct.py", exit_code=1)
