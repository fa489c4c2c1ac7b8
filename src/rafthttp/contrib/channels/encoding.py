"""The encoding of the application's messages, which is MessagePack."""

from __future__ import annotations

from typing import Any, Final

import msgpack
from channels import exceptions  # type: ignore[import-untyped]

MESSAGE_BYTES_MAX: Final = 3 << 20
"""The specification demands 1 MB of JSON. A float can take 4 bytes there, and takes 9 here."""


def encode_dict_message(message: object) -> bytes:
    """Encode a message that must be a `dict`, because any other type would crash its consumers."""
    if not isinstance(message, dict):
        raise TypeError(f"a message must be a dict, not {type(message).__name__}")
    return encode_message(message)


def encode_message(message: object) -> bytes:
    """Encode a message, and check that its receivers can decode it.

    Raises:
        MessageTooLarge: the encoded message exceeds `MESSAGE_BYTES_MAX`.
        TypeError: MessagePack cannot carry the message.
    """
    try:
        body: bytes = msgpack.packb(message)
        if len(body) > MESSAGE_BYTES_MAX:
            raise exceptions.MessageTooLarge(f"{len(body)} bytes; the limit is {MESSAGE_BYTES_MAX}")
        decode_message(body)  # a tuple as a key would fail only in the receivers
    except (TypeError, ValueError, OverflowError) as error:
        raise TypeError(f"the message cannot be sent as MessagePack: {error}") from error
    return body


def decode_message(body: bytes) -> dict[str, Any]:
    """Decode a message. Its keys need not be strings."""
    message: dict[str, Any] = msgpack.unpackb(body, strict_map_key=False)
    return message
