"""The replies of `rpc://` expire with their queue. A copy with its own clock has the queues."""

from datetime import timedelta
from functools import partial
from unittest.mock import Mock
from uuid import uuid4

import pytest
from celery import Celery
from celery.app.task import Context
from kombu import Connection, Queue, pools

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from harness.queues.queue_copy import QueueCopy
from rafthttp.contrib.celery import replies
from rafthttp.contrib.clients import AdapterCluster
from rafthttp.features.locks import claims
from rafthttp.raft.runtime.clock import boot_ns

member = celery_results.member


@pytest.fixture
def copy(member, monkeypatch):
    copy = QueueCopy()
    ask = AdapterCluster.ask

    def ask_both(cluster, call):
        if not call.operation.is_query:
            copy.ask(call)
        return ask(cluster, call)

    monkeypatch.setattr(AdapterCluster, "ask", ask_both)
    yield copy
    pools.reset()


def rpc_app(expires, **settings):
    return app_with("rpc://", broker_url="rafthttp://", result_expires=expires, **settings)


def declare(app):
    with app.producer_or_acquire() as producer:
        app.backend.on_task_call(producer, "id")


def reply(worker, queue):
    worker.backend.mark_as_done("id", 1, Context(reply_to=queue, correlation_id="id"))


@pytest.mark.slow
@pytest.mark.parametrize("expires", [timedelta(hours=1), 0, None])
def test_replies_go_by_the_setting_of_their_caller(copy, monkeypatch, expires):
    with rpc_app(expires) as caller, rpc_app(1) as worker:
        monkeypatch.setattr(replies, "current_app", worker)
        index = copy.index
        declare(caller)
        declare(caller)
        assert copy.index == index + 1
        reply(worker, caller.thread_oid)
        reply(worker, str(uuid4()))  # nobody has declared this queue
        copy.wait(3659)
        assert list(copy.state.message_queues) == [f"celery/{caller.thread_oid}"]
        copy.wait(1 if expires else 10**8)
        assert len(copy.state.message_queues) == (0 if expires else 1)


@pytest.mark.parametrize("protocol", [1, 2])
def test_a_task_stays_even_in_a_queue_of_replies(copy, protocol):
    queue = Queue(str(uuid4()), expires=1, auto_delete=True)
    with rpc_app(1, task_protocol=protocol) as app:
        app.send_task("work", task_id="id", queue=queue, ignore_result=True)
        reply(app, queue.name)
    copy.wait(10**6)
    (message,) = copy.state.message_queues[f"celery/{queue.name}"].waiting.values()
    assert b"work" in message.body


def publish_with_kombu():
    with Connection("rafthttp://") as connection:
        connection.Producer().publish("answer", routing_key=str(uuid4()), correlation_id="id")


@pytest.mark.parametrize("backend", ["rpc://", "missing.module:Backend"])
def test_a_message_of_plain_kombu_stays_beside_any_back_end(copy, monkeypatch, backend):
    app = Celery(backend=backend, set_as_current=False)
    assert app.conf.result_expires == timedelta(days=1)
    monkeypatch.setattr(replies, "current_app", app)
    publish_with_kombu()
    copy.wait(10**6)
    assert len(copy.state.message_queues) == 1


@pytest.mark.slow
def test_an_application_may_be_configured_after_a_message_of_plain_kombu(copy, monkeypatch):
    app = Celery(set_as_current=False)
    monkeypatch.setattr(replies, "current_app", app)
    publish_with_kombu()
    app.conf.result_backend = "rpc://"
    assert app.backend.as_uri() == "rpc://"


def test_a_queue_is_declared_again_after_a_sleep_in_which_it_has_expired(monkeypatch):
    cluster = Mock()
    declarations = replies.ReplyDeclarations(cluster, "celery/")
    declare_queue = partial(declarations.declare, str(uuid4()), {"x-expires": 3600 * 1000})
    declare_queue()
    declare_queue()
    assert cluster.ask.call_count == 1
    monkeypatch.setattr(claims, "boot_ns", lambda: boot_ns() + 7200 * 10**9)
    declare_queue()
    assert cluster.ask.call_count == 2
