"""Hide the words of an error that have the form of a secret.

Platforms put secrets into variables, so people set one where a path or another setting belongs. An
error cannot know that, and judges by the form. A part of a longer path or name stays, such as the
hash in the path of a Docker volume.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import Final

HIDDEN: Final = "<hidden, as it looks like a secret>"

# An error may have cut the text short, or escaped its line ends.
_PRIVATE_KEY: Final = re.compile(
    r"-*BEGIN [A-Z ]{0,20}PRIVATE KEY"
    r"(?s:.*?END [A-Z ]{0,20}PRIVATE KEY-*|[-A-Za-z0-9+/=\\\s]*)"
)
_WORD_LENGTH_MIN: Final = 32
_WORD: Final = rf"(?P<word>[A-Za-z0-9+/_-]{{{_WORD_LENGTH_MIN},}}+={{0,2}})(?![\w\\]|\.\w)"
_HEXADECIMAL: Final = re.compile(r"(?![0-9]+$)[0-9a-fA-F]{32,}")
"""A word with only digits is a number."""
_OWN_FORM: Final = re.compile(r"[0-9a-f]{64}")
_CLUSTER_ID: Final = re.compile(r"[0-9a-f]{12}4[0-9a-f]{3}[89ab][0-9a-f]{15}")
"""A random UUID without its hyphens."""
_RECOVERED_ID: Final = re.compile(r"[0-9a-f]{32}")
"""The id of a recovered cluster is a hash, so only its place tells it from a secret."""
_BEFORE_ID: Final = ("cluster ", ", you to ", ", and this is ")
_READABLE: Final = re.compile(r"[A-Z]?[a-z]{3,}|[/_-]")


def hide_secrets(text: str, given: str | None = None) -> str:
    """Return a text with `HIDDEN` for each private key, and each long word that looks random.

    Args:
        text: The text of an error.
        given: All settings, if they are known. A word that they lack then stays, such as a key or
            an id that a member has reported.
    """

    def hide_given(match: re.Match[str]) -> str:
        is_given = given is None or match["word"][:_WORD_LENGTH_MIN].lower() in given.lower()
        return _hide_word(match) if is_given else match[0]

    starts = [r"(?<![\w+/\\.-])", r"\\n"]
    with suppress(OSError):  # the working directory may be deleted
        # An error may show a relative path as an absolute one.
        starts.insert(0, rf"(?<![\w/]){re.escape(os.getcwd() + os.sep)}")
    pattern = rf"(?P<start>://|{'|'.join(starts)}){_WORD}"
    return re.sub(pattern, hide_given, _PRIVATE_KEY.sub(HIDDEN, text))


def _hide_word(match: re.Match[str]) -> str:
    word = match["word"]
    first_part = word.partition("/")[0]
    if _OWN_FORM.fullmatch(first_part):
        return match["start"] + HIDDEN + word.removeprefix(first_part)
    if _CLUSTER_ID.fullmatch(word) and "cluster " in match.string[: match.start("word")]:
        return match[0]
    if _RECOVERED_ID.fullmatch(word) and match.string.endswith(_BEFORE_ID, 0, match.start("word")):
        return match[0]
    ends_a_key = match.string.endswith(":", 0, match.start())  # such as session:ID
    is_random = _HEXADECIMAL.fullmatch(word) or _is_base64(word)
    if is_random and not ends_a_key and not _is_absolute_path(word):
        return match["start"] + HIDDEN
    return match[0]


def _is_absolute_path(word: str) -> bool:
    """Return whether a word begins with a directory that exists, as /mnt/SSD1/EU_WEST does."""
    top = re.match(r"/[^/]+/", word)
    return top is not None and os.path.isdir(top[0])


def _is_base64(word: str) -> bool:
    """Return whether a word mixes small and capital letters as chance does, and names do not."""
    capital = sum(map(str.isupper, word))
    small = sum(map(str.islower, word))
    is_mixed = min(capital, small) * 4 >= max(capital, small) > 0
    readable = sum(map(len, _READABLE.findall(word)))
    return is_mixed and readable < len(word) * 0.7
