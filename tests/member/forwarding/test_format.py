"""The bodies of forwarded requests and of their answers."""

import contextlib
from typing import Any, NoReturn

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from rafthttp import (
    CommandError,
    Leader,
    Outcome,
    RaftError,
    ServerAddress,
    ServerID,
)
from rafthttp.host.protocol import questions
from rafthttp.member.forwarding import format as messages
from rafthttp.raft import ForwardError, errors
from rafthttp.raft.errors import DifferentLeaderError

LEADER = Leader(ServerID("n1"), ServerAddress("127.0.0.1:1"))
OTHER = Leader(ServerID("n2"), ServerAddress("127.0.0.1:2"))

# What msgpack gives back as it was.
RESULTS = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats(allow_nan=False)
    | st.text()
    | st.binary(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=8,
)


@pytest.mark.slow
@given(st.lists(st.tuples(st.binary(max_size=50), st.integers(1, 1 << 31))))
def test_each_command_keeps_its_own_timeout(commands: list[tuple[bytes, int]]) -> None:
    body = messages.encode_commands(
        [(data, milliseconds / 1000) for data, milliseconds in commands]
    )
    got = messages.decode_commands(body)
    assert [data for data, _ in got] == [data for data, _ in commands]
    assert [timeout for _, timeout in got] == pytest.approx(
        [m / 1000 for _, m in commands], abs=2e-3
    )


@pytest.mark.parametrize("timeout", [3601.0, 1e9, float("inf")])
def test_a_long_timeout_stays_long(timeout: float) -> None:
    ((_, got),) = messages.decode_commands(messages.encode_commands([(b"x", timeout)]))
    assert min(timeout, 30 * 86400) <= got <= timeout


@pytest.mark.wide
@given(st.lists(RESULTS, max_size=5))
def test_results_keep_their_values(results: list[Any]) -> None:
    assert messages.decode_answers(messages.encode_answers(results), len(results)) == results


@pytest.mark.parametrize("outcome", list(Outcome))
@pytest.mark.parametrize("kind", [getattr(errors, name) for name in sorted(messages._KINDS)])
def test_errors_keep_their_type_outcome_and_leader(kind: type[RaftError], outcome: Outcome) -> None:
    sent = kind("why", outcome=outcome, leader=OTHER)
    (got,) = messages.decode_answers(messages.encode_answers([sent]), 1)
    assert type(got) is kind
    assert (str(got), got.outcome, got.leader) == ("why", outcome, OTHER)


def test_an_error_of_an_unlisted_type_becomes_its_nearest_listed_base() -> None:
    sent = messages.ForwardRefusedError("no", leader=OTHER)
    (got,) = messages.decode_answers(messages.encode_answers([sent]), 1)
    assert type(got) is DifferentLeaderError


@pytest.mark.parametrize("sent", [KeyError("k"), CommandError("KeyError: 'k'")])
def test_an_exception_of_the_state_machine_is_sent_as_text(sent: Exception) -> None:
    (got,) = messages.decode_answers(messages.encode_answers([sent]), 1)
    assert isinstance(got, CommandError)
    assert str(got) == "KeyError: 'k'"


class TextlessError(Exception):
    def __str__(self) -> str:
        raise ValueError("no text")


@pytest.mark.parametrize(
    "error",
    [TextlessError(), ValueError("\udcff"), LookupError("x" * (1 << 20))],
    ids=lambda e: type(e).__name__,
)
def test_an_exception_without_a_valid_text_is_sent_all_the_same(error: Exception) -> None:
    """The other commands of the request are applied, and their callers must get the answers."""
    body = messages.encode_answers([error, "fine"])
    got, fine = messages.decode_answers(body, 2)
    assert isinstance(got, CommandError)
    assert type(error).__name__ in str(got)
    assert fine == "fine"


class ClosedRow(dict[str, int]):
    """A database row that loads its columns when they are read, after its session was closed."""

    def items(self) -> NoReturn:
        raise RuntimeError("the session is closed")


@pytest.mark.parametrize(
    "result",
    # msgpack can pack `{(1, 2): 3}`, but not unpack it.
    [object(), {1, 2}, 2**64, [lambda: 1], {(1, 2): 3}, ClosedRow(a=1)],
    ids=lambda result: type(result).__name__,
)
def test_a_result_that_msgpack_cannot_send_affects_no_other_answer(result: object) -> None:
    before, got, after = messages.decode_answers(messages.encode_answers([b"a", result, b"b"]), 3)
    assert (before, after) == (b"a", b"b")
    assert isinstance(got, CommandError)
    assert "cannot be sent to another process" in str(got)


def test_a_field_says_why_a_result_was_lost_whatever_the_words_are() -> None:
    lost = CommandError("other words")
    lost.why_unsendable = "too large"
    raised = ValueError("a file cannot be sent to another process: it is open")
    got = messages.decode_answers(messages.encode_answers([lost, b"a", raised]), 3)
    assert [got[0].why_unsendable, got[2].why_unsendable] == ["too large", None]


@pytest.mark.parametrize("reasons", [7, [7], [[1, "a"]], [[-1, "a"]], [[0, 7]], [["0", "a"]]])
def test_reasons_that_fit_no_answer_are_ignored(reasons: object) -> None:
    (got,) = messages.decode_answers(msgpack.packb([1, [[1, "text"]], [], reasons]), 1)
    assert (str(got), got.why_unsendable) == ("text", None)


def test_an_error_of_a_newer_version_has_an_unknown_outcome() -> None:
    body = msgpack.packb([1, [[2, "SomeNewError", "text", "perhaps", 7]]])
    (got,) = messages.decode_answers(body, 1)
    assert isinstance(got, ForwardError)
    assert (got.outcome, got.leader) == (Outcome.UNKNOWN, None)


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xc1",
        msgpack.packb({}),
        msgpack.packb([]),
        msgpack.packb([2, [1000], [b""]]),
        msgpack.packb([1, [1000]]),
        msgpack.packb([1, 1000, [b""]]),
        msgpack.packb([1, [1000], b"x"]),
        msgpack.packb([1, [1000, 1000], [b""]]),
        msgpack.packb([1, [0], [b""]]),
        msgpack.packb([1, [True], [b""]]),
        msgpack.packb([1, [1 << 40], [b""]]),
        msgpack.packb([1, [1000], ["text"]]),
        msgpack.packb([1, [1000], [b"x"]]) + b"\x00",
    ],
)
def test_a_malformed_request_is_refused(body: bytes) -> None:
    with pytest.raises(messages.ForwardFormatError):
        messages.decode_commands(body)


@pytest.mark.slow
@given(st.binary(max_size=60))
def test_arbitrary_bytes_are_decoded_or_refused(body: bytes) -> None:
    with contextlib.suppress(messages.ForwardFormatError):
        messages.decode_commands(body)
    with contextlib.suppress(messages.ForwardFormatError):
        messages.decode_read_index(body)
    with contextlib.suppress(messages.ForwardFormatError):
        messages.decode_answers(body, 1)


@pytest.mark.parametrize("items", [[], [[0, 1], [0, 2]], [7], [[0]], [[9, "x"]], [[2, "a"]]])
def test_answers_of_the_wrong_count_or_form_are_refused(items: list[Any]) -> None:
    with pytest.raises(messages.ForwardFormatError):
        messages.decode_answers(msgpack.packb([1, items]), 1)


@pytest.mark.parametrize("body", [b"\xc1", msgpack.packb([1, [[0, "7"]]])])
def test_an_answer_without_a_read_index_is_a_forward_error(body: bytes) -> None:
    with pytest.raises(ForwardError):
        messages.decode_index(LEADER, body)


def test_an_error_has_its_bytes_for_members_and_for_workers() -> None:
    error = messages.ForwardRefusedError("no", leader=Leader("n1", "a:1"))
    assert messages.encode_answers([error, errors.LockLostError("no")]) == (
        b"\x92\x01\x92\x95\x02\xb4DifferentLeaderError\xa2no\xa8definite\x92\xa2n1\xa3a:1"
        b"\x95\x02\xacForwardError\xa2no\xa7unknown\xc0"
    )
    assert questions.encode(questions.Failure.of(error)) == (
        b'{"kind": "ForwardRefusedError", "text": "no", "outcome": "definite",'
        b' "leader": ["n1", "a:1"], "status": null, "server_id": null, "address": null}'
    )


def test_an_answer_cannot_name_a_class_that_only_workers_know() -> None:
    body = b"\x92\x01\x91\x95\x02\xabConfigError\xa2no\xa7unknown\xc0"
    (got,) = messages.decode_answers(body, 1)
    assert (type(got), got.outcome) == (errors.ForwardError, Outcome.UNKNOWN)


def test_a_paused_error_is_an_overloaded_error_with_a_third_field() -> None:
    def encode(kind: type[errors.OverloadedError]) -> bytes:
        return messages.encode_answers(
            [errors.OverloadedError("full"), kind("paused", outcome=Outcome.UNKNOWN)]
        )

    body = encode(errors.PausedError)
    assert msgpack.unpackb(body) == [*msgpack.unpackb(encode(errors.OverloadedError)), [1], []]
    assert [(type(error), error.outcome) for error in messages.decode_answers(body, 2)] == [
        (errors.OverloadedError, Outcome.DEFINITE),
        (errors.PausedError, Outcome.UNKNOWN),
    ]


@pytest.mark.parametrize("size", [0, 255, 256, 65535, 65536])
def test_one_answer_has_the_bytes_of_a_list_with_it(size: int) -> None:
    assert messages.encode_answer(bytes(size)) == messages.encode_answers([bytes(size)])
