"""A worker whose key is refused does not fill its log."""

from rafthttp import Outcome
from rafthttp.contrib.celery.outbox import Outbox
from rafthttp.state.sessions.attempts import NoAccessError


def test_a_refused_key_gets_one_line_and_another_error_its_traceback(caplog):
    def refuse():
        raise NoAccessError("an old secret", outcome=Outcome.DEFINITE)

    outbox = Outbox("an event")
    for _ in range(50):
        outbox.add(refuse)
    outbox.add(lambda: 1 / 0)
    assert outbox.wait(stall_seconds=60)
    refusal, other = caplog.records
    assert "an old secret" in refusal.message
    assert not refusal.exc_info
    assert other.exc_info
