"""A final state is stored whatever its details are, and its value never changes."""

import random

import pytest
from celery.app.task import Context

from harness.queues import celery_results
from harness.queues.celery_results import app_with

member = celery_results.member
pytestmark = pytest.mark.usefixtures("member")

SMALL_ROOM = {"result_extended": True, "result_backend_transport_options": {"size_max": "16KiB"}}


def random_detail(rng):
    text = rng.choice('x"é😀\ud800') * rng.choice([1, 3000, 20_000])
    return rng.choice([text, [text, 1], {text: None}, list(range(300)), {1j}])


@pytest.mark.parametrize("serializer", ["json", "pickle"])
@pytest.mark.parametrize("seed", range(6))
def test_any_details_leave_the_value_and_the_class_of_the_error(serializer, seed):
    rng = random.Random(seed)
    app = app_with(result_serializer=serializer, accept_content=[serializer], **SMALL_ROOM)
    request = Context(
        task="convert",
        args=[random_detail(rng) for _ in range(rng.choice([0, 2, 11]))],
        kwargs={f"k{number}": random_detail(rng) for number in range(rng.choice([0, 2, 11]))},
        stamps={"stamp": random_detail(rng)},
        stamped_headers=["stamp"],
    )
    request.children.extend([app.AsyncResult("c" * 500)] * rng.choice([0, 50]))
    value = "v" * rng.randrange(8000)
    app.backend.mark_as_done("done", value, request)
    assert (app.AsyncResult("done").result, app.AsyncResult("done").name) == (value, "convert")
    error = KeyError(random_detail(rng))
    app.backend.mark_as_failure("failed", error, str(random_detail(rng)), request)
    assert type(app.AsyncResult("failed").result) is KeyError


@pytest.mark.slow
def test_only_large_details_are_shortened_and_they_keep_both_ends(caplog):
    app = app_with(**SMALL_ROOM)
    text = f"first {'x' * 20_000} last"
    request = Context(args=[7, text], kwargs={"small": [1]})
    request.children.append(app.AsyncResult("child"))
    app.backend.mark_as_failure("a", OSError(28, text), text, request)
    result = app.AsyncResult("a")
    assert (result.args[0], result.kwargs, result.children) == (7, {"small": [1]}, ["child"])
    assert result.result.errno == 28
    for short in result.args[1], result.result.strerror, result.traceback:
        assert short.replace("x", "").split() == ["first", "...(shortened)...", "last"]
    assert "stored with shortened details" in caplog.text
