"""What operators see of the messages that Celery has sent to a member."""

import os

import pytest
from kombu import pools
from msgspec.structs import replace
from pydantic import SecretStr

from harness.queues import celery_results
from rafthttp.features.queues import calls
from rafthttp.features.queues.bodies.formats import describe_message

member = celery_results.member

HIDDEN = "zq7-xv9k-wj4"
QUEUE = "celery/celery"
MASKED_ERROR = "OSError: *** is wrong for ada"


@pytest.fixture
def send(member):
    def send_task(*args, protocol=2, **options):
        settings = {"broker_url": "rafthttp://", "task_protocol": protocol}
        with celery_results.app_with("disabled", **settings) as app:
            app.send_task("shop.mail", *args, **options)
        listed = member.internals.ask(calls.peek(QUEUE))[-1]
        message = member.internals.ask(calls.find(QUEUE, listed.number))
        return replace(message, error=MASKED_ERROR.replace("***", HIDDEN))

    yield send_task
    pools.reset()


@pytest.mark.slow
@pytest.mark.parametrize("serializer", ["json", "msgpack", "pickle"])
def test_every_serializer_and_compression_gives_the_same_text(send, serializer):
    kwargs = {"tokens": ["a']", HIDDEN], "n": 1}
    shown = "('ada',) {'tokens': ***, 'n': 1}"
    for compression in (None, "gzip", "bzip2", "lzma"):
        message = send(("ada",), kwargs, serializer=serializer, compression=compression)
        assert describe_message(QUEUE, message) == ("shop.mail", shown, MASKED_ERROR)


@pytest.mark.slow
@pytest.mark.parametrize("serializer", ["json", "pickle"])
def test_what_the_sender_has_hidden_stays_hidden(send, serializer):
    options = {"argsrepr": "(ada, <card>)", "kwargsrepr": "<more>", "serializer": serializer}
    message = send(("ada", HIDDEN), {"account": 12345678}, **options)
    assert describe_message(QUEUE, replace(message, error="no 12345678")).error == "no ***"
    assert describe_message(QUEUE, message) == ("shop.mail", "(ada, <card>) <more>", MASKED_ERROR)


@pytest.mark.slow
@pytest.mark.parametrize("serializer", ["json", "pickle"])
def test_quotes_and_backslashes_in_a_secret_uncover_nothing(send, serializer):
    for secret in ("zq\\", "zq', zq", "zq\\' zq", b"zq' zq", "zq" * 900):
        message = send((), {"password": secret, "token": HIDDEN}, serializer=serializer)
        assert "zq" not in str(describe_message(QUEUE, message))


@pytest.mark.slow
def test_protocol_1_has_the_task_in_the_body(send):
    message = send(("ada",), {"password": HIDDEN}, protocol=1, compression="gzip")
    assert describe_message(QUEUE, message) == ("shop.mail", "('ada', password=***)", MASKED_ERROR)


@pytest.mark.parametrize("protocol", [1, 2])
def test_nothing_is_unpickled(send, tmp_path, protocol):
    class Marker:
        def __reduce__(self):
            return os.mkdir, (str(tmp_path / "unpickled"),)

    message = send((Marker(), SecretStr(HIDDEN)), serializer="pickle", protocol=protocol)
    assert "zq7" not in str(describe_message(QUEUE, message))
    assert not (tmp_path / "unpickled").exists()


@pytest.mark.slow
def test_only_the_class_of_the_error_is_shown_beside_unknown_arguments(send):
    message = send(("ada",), compression="gzip")
    cut = replace(message, body=message.body[:200])
    assert describe_message(QUEUE, cut) == ("shop.mail", "(…)", "OSError: ***")
    unknown = replace(message, body=message.body.replace(b"x-gzip", b"x-mine"))
    assert describe_message(QUEUE, unknown) == ("shop.mail", "('ada',)", "OSError: ***")
