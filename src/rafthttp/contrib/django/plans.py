"""The requests that each call of Django's cache makes.

A *plan* is a generator that yields requests, gets their results or exceptions, and returns the
result of the call. It waits for nothing, so blocking and async callers share it. In place of a
request it may yield a function that must not run on an event loop.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator, Iterable, Mapping
from functools import partial
from typing import Any, Final, TypeAlias, TypeVar

from asgiref.sync import sync_to_async
from django.core.exceptions import SynchronousOnlyOperation

from rafthttp.contrib.django import signing
from rafthttp.contrib.django.layout import Place
from rafthttp.contrib.signing import REMOVAL_SECONDS, UntrustedValueError, decode, hashed
from rafthttp.features.cache.arguments import Value, checked_integer
from rafthttp.features.cache.handles import AsyncCache, Cache
from rafthttp.features.cache.records import KEYS_MAX
from rafthttp.features.cache.requests import Request, Requests
from rafthttp.raft.errors import EntryTooLargeError, RaftError
from rafthttp.raft.support.bounded_log import BoundedLog
from rafthttp.raft.support.durations import Duration
from rafthttp.raft.support.effects import note_effect

_T = TypeVar("_T")
Plan: TypeAlias = Generator[Request[Any] | Callable[[], Any], Any, _T]
_Ttl: TypeAlias = Duration | None

_MISSING: Final = object()

_log: Final = BoundedLog(logging.getLogger("rafthttp.contrib.django"))


def run(cache: Cache, plan: Plan[_T]) -> _T:
    """Carry out a plan, and return its result."""
    try:
        step = next(plan)
        while True:
            try:
                result = cache.internals.run(step) if isinstance(step, Request) else step()
            except Exception as error:  # noqa: BLE001 - the plan handles or raises it
                step = plan.throw(error)
            else:
                step = plan.send(result)
    except StopIteration as end:
        value: _T = end.value
        return value
    except RaftError:
        note_effect()  # also for an error that no request has raised, such as a size limit
        raise


async def run_on_loop(cache: AsyncCache, plan: Plan[_T]) -> _T:
    """Do the same as `run` in a coroutine."""
    try:
        step = next(plan)
        while True:
            try:
                result = await (
                    cache.internals.run(step)
                    if isinstance(step, Request)
                    else sync_to_async(step)()
                )
            except Exception as error:  # noqa: BLE001 - the plan handles or raises it
                step = plan.throw(error)
            else:
                step = plan.send(result)
    except StopIteration as end:
        value: _T = end.value
        return value
    except RaftError:
        note_effect()  # also for an error that no request has raised, such as a size limit
        raise


def just(result: _T) -> Plan[_T]:
    """Return a result without a request."""
    yield from ()
    return result


def get(place: Place, default: object) -> Plan[Any]:
    """Return a value, or `default`."""
    found = trusted(place, (yield place.space.get(place.key, None, place.is_stale)))
    return default if found is None else (yield from _converting(decode, found))


def has_key(place: Place) -> Plan[bool]:
    """Return whether `get` would find a value."""
    return trusted(place, (yield place.space.get(place.key, None, place.is_stale))) is not None


def store(place: Place, value: object, ttl: _Ttl) -> Plan[None]:
    """Store a value, or remove the old one if the new one is too large."""
    encoded = yield from _encoded(place, value)
    try:
        yield place.space.store(place.key, encoded, ttl, True)
    except EntryTooLargeError as error:
        _report_too_large(place, error)
        yield place.space.delete([place.key])


def add(place: Place, value: object, ttl: _Ttl) -> Plan[bool]:
    """Store a value unless the key has a trusted one, and return whether it was stored."""
    encoded = yield from _encoded(place, value)
    stored = yield place.space.get(place.key, None, False)
    if trusted(place, stored) is not None:
        return False
    if stored is not None and not (yield from _remove_untrusted(place, stored)):
        return False
    try:
        return bool((yield place.space.store(place.key, encoded, ttl, False)))
    except EntryTooLargeError as error:
        _report_too_large(place, error)
        return False


def _remove_untrusted(place: Place, stored: Value) -> Plan[bool]:
    """Remove a value, unless another caller is doing so.

    Without the claim, a second caller could remove what the first has just added, and `add` would
    return True to both.
    """
    space, claim = place.space, f"{hashed(place.key)}/removal"
    if not (yield space.store(claim, 1, REMOVAL_SECONDS, False)):
        return False
    if (yield space.get(place.key, None, False)) == stored:
        yield space.delete([place.key])
    yield space.delete([claim])
    return True


def get_or_set(place: Place, default: object, ttl: _Ttl) -> Plan[Any]:
    """Return a value. If it is missing, add `default` or what that returns."""
    value = yield from get(place, _MISSING)
    if value is not _MISSING:
        return value
    value = default() if callable(default) else default
    if (yield from add(place, value, ttl)):
        return value
    return (yield from get(_current(place), value))


def touch(place: Place, ttl: _Ttl) -> Plan[bool]:
    """Give a trusted value a new ttl, and return whether there is one."""
    if not (yield from has_key(_current(place))):
        return False
    return bool((yield place.space.touch([place.key], ttl)))


def delete(place: Place) -> Plan[bool]:
    """Remove a key, and return whether it existed."""
    return bool((yield place.space.delete([place.key])))


def incr(place: Place, delta: int) -> Plan[int]:
    """Add to an integer, and return the sum."""
    delta = checked_integer(delta)
    try:
        return int((yield place.space.incr(place.key, delta, None, False)))
    except KeyError:
        pass
    except TypeError:
        if (yield from has_key(_current(place))):
            raise TypeError(
                f"the value of {place} is no int of 64 bits, so the cluster cannot add to it;"
                " nothing was changed"
            ) from None
    raise _not_found(place)


def move(old: Place, new: Place, ttl: _Ttl) -> Plan[None]:
    """Give a value another key. The signature covers the key, so the value is signed again."""
    value = yield from get(_current(old), _MISSING)
    if value is _MISSING:
        raise _not_found(old)
    if new != old:
        yield from store(new, value, ttl)
        yield from delete(old)


def get_many(keys: Mapping[Place, _T]) -> Plan[dict[_T, Any]]:
    """Return the values that exist, each under the caller's name for its place."""
    found: dict[Place, object] = {}

    def read(space: Requests, part: list[Place]) -> Plan[None]:
        values = yield space.get_many([place.key for place in part], part[0].is_stale)
        for place in part:
            if (one := trusted(place, values.get(place.key))) is not None:
                found[place] = yield from _converting(decode, one)

    yield from _in_parts(keys, read)
    return {key: found[place] for place, key in keys.items() if place in found}


def store_many(items: Mapping[Place, tuple[_T, object]], ttl: _Ttl) -> Plan[list[_T]]:
    """Store the values in pairs of a name and a value. Return the names of those too large."""
    encoded: dict[Place, Value] = {}
    for place, (_, value) in items.items():
        encoded[place] = yield from _encoded(place, value)
    refused: list[Place] = []

    def write(space: Requests, part: list[Place]) -> Plan[None]:
        try:
            yield space.store_many({place.key: encoded[place] for place in part}, ttl, True)
        except EntryTooLargeError as error:
            if len(part) > 1:
                raise
            _report_too_large(part[0], error)
            refused.append(part[0])
            yield from delete(part[0])

    yield from _in_parts(items, write)
    return [items[place][0] for place in refused]


def delete_many(places: Iterable[Place]) -> Plan[None]:
    """Remove keys."""

    def remove(space: Requests, part: list[Place]) -> Plan[None]:
        yield space.delete([place.key for place in part])

    return _in_parts(places, remove)


def clear(spaces: Iterable[Requests]) -> Plan[None]:
    """Remove all keys of some namespaces."""
    for space in spaces:
        yield space.clear()


def _in_parts(
    places: Iterable[Place], call: Callable[[Requests, list[Place]], Plan[None]]
) -> Plan[None]:
    """Make one call for each namespace, and more where the cluster's limits demand it."""
    groups: dict[Requests, list[Place]] = {}
    for place in places:
        groups.setdefault(place.space, []).append(place)
    for space, group in groups.items():
        parts = [group[at : at + KEYS_MAX] for at in range(0, len(group), KEYS_MAX)][::-1]
        while parts:
            part = parts.pop()
            try:
                yield from call(space, part)
            except EntryTooLargeError:
                if len(part) == 1:
                    raise
                parts += part[len(part) // 2 :], part[: len(part) // 2]


def _current(place: Place) -> Place:
    return place._replace(is_stale=False)


def _encoded(place: Place, value: object) -> Plan[Value]:
    return _converting(signing.encode, place.space.name, place.key, value)


def _converting(convert: Callable[..., _T], *args: object) -> Plan[_T]:
    """Pickle or unpickle. That may use the database, as a `QuerySet` does, and so need a thread."""
    try:
        return convert(*args)
    except SynchronousOnlyOperation:
        converted: _T = yield partial(convert, *args)
        return converted


def trusted(place: Place, stored: Value | None) -> int | memoryview | None:
    """Return what `decode` takes, or None for a value that is missing or has another signature."""
    try:
        return None if stored is None else signing.verify(place.space.name, place.key, stored)
    except UntrustedValueError as error:
        _log.warning("The value of %s counts as missing: %s.", str(place), str(error))
        return None


def _report_too_large(place: Place, error: EntryTooLargeError) -> None:
    """Log that a value is not cached, or raise the error if the value would then be lost."""
    if place.is_only_copy:
        raise error
    cause = str(error).replace("; nothing was changed", "")  # `set` removes the old value
    _log.warning("The value of %s is too large, and is not cached: %s.", str(place), cause)


def _not_found(place: Place) -> ValueError:
    return ValueError(f"Key {place.key!r} not found")
