"""`status` prefers the view of a member whose TLS files let it reach the others."""

import pytest

from rafthttp.cli.commands import status
from rafthttp.cli.output import CommandFailedError


def overview_of(asked):
    servers = [
        {"id": name, "healthy": name != "a", "can_connect": name != "a", "last_contact": None}
        for name in "abc"
    ]
    return {"asked": asked, "leader": "a", "headline": "a is not healthy", "servers": servers}


@pytest.mark.parametrize(
    ("listed", "answering", "shown"), [("abc", "abc", "b"), ("abc", "a", "a"), ("a", "abc", "a")]
)
def test_another_listed_member_is_asked_if_one_answers(monkeypatch, listed, answering, shown):
    def ask(options, target):
        if target not in answering:
            raise CommandFailedError("connection refused")
        return overview_of(target)

    monkeypatch.setattr(status, "_ask_member", ask)
    assert status.ask_for_overview(None, list(listed))["asked"] == shown
