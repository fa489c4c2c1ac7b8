"""`BoundedLog`: what a misbehaving peer causes again and again is logged ten times a minute."""

from __future__ import annotations

import logging

import pytest

from rafthttp.raft.support.bounded_log import BoundedLog


def test_each_kind_of_message_is_logged_ten_times_a_minute(
    caplog: pytest.LogCaptureFixture,
) -> None:
    now = 100.0
    log = BoundedLog(logging.getLogger("bounded"), lambda: now)
    for second in range(90):
        now = 100.0 + second
        log.warning("Closing the connection from %s.", "a:1")
    log.warning("Another problem: %d%%.", 5)
    lines = [record.getMessage() for record in caplog.records]
    usual = "Closing the connection from a:1."
    tenth = f"{usual} (More warnings of this kind are left out for 51 s.)"
    assert lines == [*[usual] * 9, tenth, *[usual] * 9, tenth, "Another problem: 5%."]
    assert caplog.records[0].funcName == "test_each_kind_of_message_is_logged_ten_times_a_minute"
