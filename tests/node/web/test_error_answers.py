"""The 500 that Django makes of a `RaftError` is replaced; an answer that has begun is not."""

import json

import pytest
from django.core.signals import got_request_exception

from harness.servers.error_ids import error_id, fields
from rafthttp.node.web.error_answers import ErrorAnswers
from rafthttp.raft.errors import Outcome, RaftError

HEADERS = [(b"Content-Length", b"4"), (b"Vary", b"Origin")]
START = {"type": "http.response.start", "status": 500, "headers": HEADERS}
BODY = {"type": "http.response.body", "body": b"oops"}


async def serve(app, sent):
    async def send(message):
        sent.append(message)

    await ErrorAnswers(app)({"type": "http"}, None, send)
    return sent


def reporting(error):
    """Return an application that reports an error of its view as Django does."""

    async def app(scope, receive, send):
        try:
            raise error
        except type(error):
            got_request_exception.send(sender=None, request=None)
        await send(START)
        await send(BODY)

    return app


@pytest.mark.parametrize(("outcome", "status"), [(Outcome.DEFINITE, 503), (Outcome.UNKNOWN, 504)])
async def test_the_answer_has_the_outcome_and_the_other_headers(outcome, status):
    start, body = await serve(reporting(RaftError("why", outcome=outcome)), [])
    assert start["status"] == status
    assert json.loads(body["body"]) == fields(body["body"].decode(), outcome.value)
    assert start["headers"] == [
        (b"vary", b"Origin"),
        (b"raft-error-id", error_id(body["body"].decode()).encode()),
        (b"content-type", b"application/json"),
        (b"content-length", b"%d" % len(body["body"])),
    ]


async def test_the_answer_to_another_error_stays():
    assert await serve(reporting(KeyError("why")), []) == [START, BODY]


async def test_an_answer_that_has_begun_gets_no_second_one():
    async def app(scope, receive, send):
        await send(START)
        raise RaftError("why")

    sent = []
    with pytest.raises(RaftError, match="why"):
        await serve(app, sent)
    assert sent == [START]
