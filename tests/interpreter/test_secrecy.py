"""A `Secret` works as its text, and `hides_variables` hides only what is below it."""

import asyncio
import pickle
import traceback

import pytest

from rafthttp.http import Identity, Tokens, new_secret, read_secrets, write_secret
from rafthttp.interpreter.secrecy import Secret, SecretBytes, hide_headers, hides_variables


def fail(word):
    raise ValueError(len(word))


def caught(word):
    try:
        fail(word)
    except ValueError as error:
        return error


def report(error):
    return "".join(traceback.TracebackException.from_exception(error, capture_locals=True).format())


def test_a_secret_equals_its_value_and_does_not_print_it():
    values = pickle.loads(pickle.dumps([Secret("sesame"), SecretBytes(b"sesame")]))
    assert values == ["sesame", b"sesame"]
    assert repr(values) == "[<hidden>, <hidden>]"


@pytest.mark.parametrize("is_hidden", [False, True])
def test_causes_and_groups_lose_their_variables_and_keep_their_lines(is_hidden):
    def fail_twice(word):
        raise ExceptionGroup("several", [caught(word)]) from caught(word)

    with pytest.raises(ExceptionGroup) as raised:
        (hides_variables(fail_twice) if is_hidden else fail_twice)("sesame".upper())
    shown = report(raised.value)
    assert ("SESAME" not in shown) == is_hidden
    assert shown.count("raise ValueError(len(word))") == 2


def test_the_error_that_the_caller_handles_keeps_its_variables():
    try:
        fail("harmless".upper())
    except ValueError:
        with pytest.raises(ValueError, match="6") as raised:
            hides_variables(fail)("sesame".upper())
    shown = report(raised.value)
    assert "HARMLESS" in shown
    assert "SESAME" not in shown


def test_public_names_give_texts_that_print(tmp_path):
    secret = new_secret()
    path = tmp_path / "secret"
    write_secret(path, secret)
    given = [*read_secrets(path), *Identity("n1", [Secret(secret)]).secrets]
    assert repr([*given, Tokens.read(path).first]) == repr([secret] * 3)


def test_variables_are_hidden_also_after_a_reporter_has_read_them():
    def report_and_fail(word):
        error = caught(locals()["word"])
        assert word in report(error)
        raise error

    with pytest.raises(ValueError, match="6") as raised:
        hides_variables(report_and_fail)("sesame".upper())
    shown = report(raised.value)
    assert "SESAME" not in shown


async def test_another_task_that_has_caught_the_same_error_goes_on():
    shared = asyncio.Future()
    later = asyncio.Future()

    async def refresh():
        try:
            fail("sesame")
        except ValueError as error:
            shared.set_exception(error)
        return await later

    task = asyncio.create_task(refresh())
    with pytest.raises(ValueError, match="6"):
        await hides_variables(asyncio.wait_for)(shared, None)
    later.set_result("alive")
    assert await task == "alive"


@pytest.mark.parametrize("headers", [None, 1, {"host": "a"}, [None], [(b"a", b"b", b"c")]])
def test_malformed_headers_stay_as_they_are(headers):
    scope = {"headers": headers}
    hide_headers(scope)
    assert scope["headers"] is headers
