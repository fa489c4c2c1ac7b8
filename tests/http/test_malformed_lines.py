"""Long malformed lines never reach h11's slow patterns, and all that h11 takes still passes."""

import random

import h11
import pytest

from rafthttp.http.head_limit import HeadLimitedConnection

SPACES = b" " * 600
HEAD = b"PUT / HTTP/1.1\r\nHost: x\r\n"
CHUNKED = HEAD + b"Transfer-Encoding: chunked\r\n\r\n"
CHUNK = b"5\r\n0\r\n\0\v\r\n"


def parse(parser, message, step):
    """Return the body of a complete message, or None if more bytes are needed."""
    body = b""
    for start in range(0, len(message), step):
        parser.receive_data(message[start : start + step])
        while (event := parser.next_event()) is not h11.NEED_DATA:
            if isinstance(event, h11.EndOfMessage):
                return body
            body += getattr(event, "data", b"")
    return None


@pytest.mark.parametrize("step", [1, 7, 10_000])
def test_the_check_comes_before_h11_which_would_quote_the_line(step):
    beginnings = (HEAD + b"X:", CHUNKED + b"0\r\nX:", CHUNKED + CHUNK + b"00;a\r\nX:")
    cases = [(text, byte) for text in beginnings for byte in (b"\0", b"\v", b"\f", b"\r")]
    for beginning, byte in (*cases, (CHUNKED + b"1;", b"\n"), (CHUNKED + CHUNK + b"1;", b"\n")):
        with pytest.raises(h11.RemoteProtocolError, match=r"^illegal [a-z ]+$"):
            parse(HeadLimitedConnection(h11.SERVER), beginning + SPACES + byte + b"\r\n\r\n", step)


@pytest.mark.slow
def test_it_accepts_the_same_messages_as_h11(monkeypatch):
    monkeypatch.setattr("rafthttp.http.malformed_lines._HARMLESS_BYTES_MAX", 0)

    def outcome(parser, message, step):
        try:
            return parse(parser, message, step)
        except h11.RemoteProtocolError:
            return None

    rng = random.Random(1)
    messages = (
        HEAD + b"X: a b\r\n c\nContent-Length: 5\r\n\r\n0\r\n\0\0\0",
        CHUNKED + CHUNK + b"01;ab\r\n\0\r\n0;ab\r\nX: a b\r\n\r\n\0",
    )
    accepted = 0
    for _ in range(400):
        message = bytearray(rng.choice(messages))
        message.insert(rng.randrange(len(message)), rng.choice(b"\0\v\f\r\n\t 0a\x01\x85"))
        step = rng.choice([2, 3, 1000])
        expected = outcome(h11.Connection(h11.SERVER), message, step)
        assert outcome(HeadLimitedConnection(h11.SERVER), message, step) == expected, message
        accepted += expected is not None
    assert accepted > 40
