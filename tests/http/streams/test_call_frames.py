"""The frames of a call stream, whole and in pieces."""

import pytest

from rafthttp.http.streams.call_frames import FrameReader, frame


def test_a_frame_has_code_size_and_body() -> None:
    assert frame(200, b"ok") == bytes.fromhex("00c8 0000000000000002") + b"ok"
    assert FrameReader().read(frame(200, b"ok") + b"more", bool) == (200, b"ok", True)


@pytest.mark.parametrize("is_admitted", [True, False])
def test_a_frame_may_arrive_in_pieces_of_any_size(is_admitted: bool) -> None:
    reader, data = FrameReader(), frame(1, b"hello")
    for size in range(1, len(data) + 1):
        pieces = [data[start : start + size] for start in range(0, len(data), size)]
        *early, last = (reader.read(piece, lambda _: is_admitted) for piece in pieces)
        assert not any(early)
        assert last == (1, b"hello" if is_admitted else b"", False)
