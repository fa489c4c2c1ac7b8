"""Read settings as people write them: durations, sizes, choices, paths and text files.

Spaces around a value do not count, nor do the quotes that some readers of `.env` files leave.
"""

from __future__ import annotations

import codecs
import logging
import math
import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

from rafthttp.raft.errors import ConfigError
from rafthttp.raft.support.home import expand_home

_log: Final = logging.getLogger("rafthttp.raft")

_YES: Final = ("1", "true", "yes", "on")
_NO: Final = ("0", "false", "no", "off")

_Choice = TypeVar("_Choice", bound=str)

_NUMBER: Final = r"([0-9]{1,30})(?:\.([0-9]{0,30}))?|\.([0-9]{1,30})"
_AMOUNT: Final = rf"(?:{_NUMBER})\s*([^\W\d_]+)\s*"

_NANOSECONDS: Final = {
    unit: nanoseconds
    for units, nanoseconds in (
        ("ns", 1),
        ("us \N{MICRO SIGN}s \N{GREEK SMALL LETTER MU}s", 10**3),
        ("ms msec millisecond milliseconds", 10**6),
        ("s sec secs second seconds", 10**9),
        ("m min mins minute minutes", 60 * 10**9),
        ("h hr hrs hour hours", 3600 * 10**9),
        ("d day days", 86400 * 10**9),
        ("w week weeks", 7 * 86400 * 10**9),
    )
    for unit in units.split()
}

_BYTES: Final = {"b": 1, "byte": 1, "bytes": 1} | {
    letter + ending: base**power
    for power, letter in enumerate("kmgt", 1)
    for ending, base in (("", 1024), ("i", 1024), ("ib", 1024), ("b", 1000))
}


def unquoted(text: str) -> str:
    """Return a text without a byte order mark, and without spaces and quotes around it."""
    text = text.removeprefix("\ufeff").strip()
    if len(text) > 1 and text[0] in "'\"" and text[-1] == text[0] and text[0] not in text[1:-1]:
        return text[1:-1].strip()
    return text


def parse_duration(text: str, name: str) -> float:
    """Return the seconds of `2.5`, `10s`, `500ms`, `1m30s` or `2 hours`.

    The caller checks the range: a number without a unit may be negative or `inf`.

    Raises:
        ConfigError: The text is no duration. `name` is the setting's name in the message.
    """
    given = unquoted(text).lower()
    with suppress(ValueError):
        if not math.isnan(seconds := float(given)):
            return seconds
    amounts = _amounts(given, _NANOSECONDS)
    if not amounts:
        raise ConfigError(
            f"{name} is {text!r:.100}; it must be a number of seconds, or a duration such as 500ms,"
            " 10s, 1m30s, 2h or 7d"
        )
    return sum(amounts) / 10**9


def parse_size(text: str, name: str) -> int:
    """Return the bytes of `4096`, `256MiB`, `1 GB` or `64k`.

    `kB`, `MB`, `GB` and `TB` are powers of 1000. `KiB`, `Ki` and `k` and so on are powers of 1024.

    Raises:
        ConfigError: The text is no size. `name` is the setting's name in the message.
    """
    given = unquoted(text).lower()
    with suppress(ValueError):
        if (size := int(given)) >= 0:
            return size
    amounts = _amounts(given, _BYTES)
    if len(amounts) != 1:
        raise ConfigError(
            f"{name} is {text!r:.100}; it must be a number of bytes, or a size such as 64KiB,"
            " 256MiB or 1GB"
        )
    return amounts[0]


def _amounts(text: str, units: dict[str, int]) -> list[int]:
    """Return each number times its unit, rounded down; nothing if the text contains more."""
    amounts, position = [], 0
    pattern = re.compile(_AMOUNT)
    while position < len(text):
        match = pattern.match(text, position)
        if match is None or match[4] not in units:
            return []
        decimals = match[2] or match[3] or ""
        amounts.append(int((match[1] or "") + decimals) * units[match[4]] // 10 ** len(decimals))
        position = match.end()
    return amounts


def parse_switch(text: str, name: str) -> bool:
    """Return whether a switch is on, or raise `ConfigError`."""
    return parse_choice(text, _YES + _NO, name) in _YES


def parse_choice(text: str, choices: Iterable[_Choice], name: str) -> _Choice:
    """Return the choice that a text names, whatever its letter case, spaces, `-` and `_`.

    Raises:
        ConfigError: It names none. `name` is the setting's name in the message.
    """
    known = {_letters(choice): choice for choice in choices}
    if isinstance(text, str) and _letters(text) in known:
        return known[_letters(text)]
    raise ConfigError(f"{name} is {text!r:.100}; it must be one of {', '.join(known.values())}")


def _letters(text: str) -> str:
    return re.sub(r"[\s_-]", "", unquoted(text)).lower()


def parse_file_path(value: str | os.PathLike[str]) -> Path:
    """Return the path of a file or directory. `~`, `~user` or `$HOME` at its start is expanded.

    Earlier releases did not expand `~`, and stored data below a directory of that name. Such a path
    stays in use, with a warning, so that no node starts without its data.

    Raises:
        ConfigError: The home directory is unknown, or the path exists both there and as written.
    """
    given = os.fspath(value)
    text = (unquoted(given) or given) if isinstance(value, str) else given
    text = re.sub(r"^\$(?:HOME|\{HOME\})(?=/|$)", "~", text)
    written, is_there = Path(given), os.path.lexists(given)
    if not text.startswith("~"):
        path = written if is_there else Path(text)
        # `Path` drops the ./ of ./~, and the result may come here again.
        return path.absolute() if str(path).startswith(("~", "$")) else path
    try:
        path = expand_home(text)
    except RuntimeError:
        if is_there:
            return written.absolute()
        raise ConfigError(
            f"the path {given!r} begins with a home directory that is unknown; set HOME, write the"
            " full path, or begin it with ./ if ~ is part of the name"
        ) from None
    if not is_there or written.resolve() == path.resolve():
        return path
    written = written.absolute()
    if _has_content(path):
        raise ConfigError(
            f"the path {given!r} may mean {path} or {written}, which earlier releases used, and"
            " both exist; write the full path of the right one"
        )
    _log.warning(
        "using %s for the path %r, as earlier releases did. It depends on the working directory:"
        " write the full path, or stop the program and move it to %s",
        written,
        given,
        path,
    )
    return written


def _has_content(path: Path) -> bool:
    """Return whether a path exists, and is not an empty directory."""
    try:
        return any(path.iterdir())
    except OSError:
        return os.path.lexists(path)


def encoding_of(data: bytes) -> str:
    """Return the encoding of a text file: UTF-8, or UTF-16 or UTF-32 as Windows saves them.

    The codec drops a byte order mark. Without a mark, the text must begin with an ASCII character.
    """
    if data.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        return "utf-32"
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "utf-16"
    if b"\0" in data[:2]:
        return "utf-16-le" if data[0] else "utf-16-be"
    return "utf-8-sig"
