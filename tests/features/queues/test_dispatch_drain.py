"""During an operator's drain, no `@node.task` is handed out, and other messages are."""

from harness.queues.queue_copy import QueueCopy


def test_a_consumer_that_gets_room_during_a_drain_takes_no_waiting_task():
    copy = QueueCopy()
    copy.put(b"task", "task/pay")
    copy.put(b"of celery", "celery/mail")
    copy.state.drain_index = 1
    copy.start("worker", 5, ["task/pay", "celery/mail"])
    assert copy.held("worker") == [b"of celery"]
