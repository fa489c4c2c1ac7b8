"""The two formats of log lines."""

import json
import logging
import sys

import pytest

from harness.pages import block, run_python
from harness.servers.typed_nodes import EmptyFSM
from rafthttp import Node
from rafthttp.admin import LogFormatter

FORGED = "n9\nERROR forged\x1b[2J"


def test_a_log_record_is_one_line_and_its_traceback_is_indented() -> None:
    fields = {"name": "other", "levelname": "INFO", "msg": FORGED, "created": 1.5, "values": 7}
    record = logging.makeLogRecord(fields)
    try:
        raise ValueError(FORGED)
    except ValueError:
        record.exc_info = sys.exc_info()
    first, *others = LogFormatter("n1").format(record).splitlines()
    assert first == r"1970-01-01T00:00:01.500Z INFO    n1: n9\nERROR forged\x1b[2J"
    assert others[-1] == r"    ERROR forged\x1b[2J"
    assert all(line.startswith("    ") for line in others)
    line = LogFormatter("n1", as_json=True).format(record)
    assert line.isprintable()
    assert json.loads(line)["traceback"].endswith(FORGED)


async def test_an_application_logs_json(capsys: pytest.CaptureFixture[str]) -> None:
    page = await run_python(block("docs/operate/metrics.md", "LogFormatter"))
    try:
        async with Node(EmptyFSM()) as node:
            await node.apply(b"x")
    finally:
        logging.getLogger("rafthttp").removeHandler(page.handler)
        logging.getLogger("rafthttp").setLevel(logging.NOTSET)
    lines = [json.loads(line) for line in capsys.readouterr().err.splitlines()]
    assert ("role", "leader") in [(line["event"], line.get("state")) for line in lines]
