"""Show URLs in messages without their passwords.

People paste passwords without percent-encoding, so any text before an `@` may be part of one.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from rafthttp.support.secrecy import Secret

SECRET_NAME: Final = re.compile(r"(?i)(pass(word|wd)?|pwd|secret|token|keys?)=")
_BEFORE_SECRETS: Final = re.compile(rf"{SECRET_NAME.pattern}|\?(?=.*=)")


def without_login(url: str) -> str:
    """Return a URL with `...` in place of its user and password."""
    return re.sub(r"(?s)^([\w+]+://)?.*@", r"\1...@", url)


def without_secrets(url: str) -> str:
    """Return a URL with `...` in place of its login and its options."""
    start = _BEFORE_SECRETS.search(url)
    if start is None:
        return without_login(url)
    if "@" in url[start.end() :]:  # either side may be part of a password
        return f"{start[0]}..." if start[1] else "..."
    return without_login(f"{url[: start.end()]}...")


def quoted(entry: str) -> str:
    """Return a URL or an entry of a list for a message, without anything that may be secret."""
    if isinstance(entry, Secret):
        return "an entry (hidden, as it may be part of a password that is not percent-encoded)"
    return repr(without_secrets(entry)[:300])


def mark_password_pieces(entries: Sequence[str], text: str) -> list[str]:
    """Return the entries of a list, with a `Secret` for each that may be cut out of a password.

    Args:
        entries: These are the entries, in their order.
        text: This is the list as it was written, with its separators and comments.
    """
    marked = []
    end = 0
    for entry in entries:
        start = text.find(entry, end)
        end = start + len(entry)
        line_before = text[:start].rpartition("\n")[2]
        line_after = text[end:].partition("\n")[0]
        is_piece = "@" in line_after or SECRET_NAME.search(line_before)
        marked.append(Secret(entry) if is_piece else entry)
    return marked
