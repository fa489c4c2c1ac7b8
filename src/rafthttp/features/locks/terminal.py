"""The tables of locks, their waiters, and the senders of beat, in `rafthttp status`."""

from collections.abc import Iterator
from typing import Any, Final

from rafthttp.features.text import duration_text, table, time_text

_HOLDER_COLUMNS: Final = ("held lock", "holder", "since", "held for")
_COLUMNS: Final = ("lock", "holder", "holder asked", "waiters", "first waiter", "longest wait")


def describe(locks: dict[str, Any]) -> Iterator[str]:
    """Yield the lines for a summary, as JSON has it."""
    holders = locks.get("holders", ())
    yield from table(_HOLDER_COLUMNS, [_holder(lock) for lock in holders])
    if holders and len(holders) < locks["held"]:
        yield f"These are the {len(holders)} oldest of {locks['held']:,} locks that are held."
    yield from table(_COLUMNS, [_lock(lock) for lock in locks["listed"]])
    if len(locks["listed"]) < locks["awaited"]:
        shown = f"{len(locks['listed'])} of {locks['awaited']:,} locks with waiters"
        yield f"These are {shown}. In all: {locks['held']:,} held, {locks['waiters']:,} waiters."
    senders = [[beat["lock"], beat["sender"]] for beat in locks.get("beats", ())]
    yield from table(("beat", "sender"), senders)


def _holder(lock: dict[str, Any]) -> list[object]:
    if lock["since"] is None:
        return [lock["name"], lock["holder"], "unknown", "unknown"]
    return [lock["name"], lock["holder"], time_text(lock["since"]), duration_text(lock["age"])]


def _lock(lock: dict[str, Any]) -> list[object]:
    age, wait = lock["holder_age"], lock["longest_wait"]
    return [
        lock["name"],
        lock["holder"],
        "unknown" if age is None else f"{duration_text(age)} ago",
        lock["waiters"],
        lock["first_waiter"],
        "unknown" if wait is None else duration_text(wait),
    ]
