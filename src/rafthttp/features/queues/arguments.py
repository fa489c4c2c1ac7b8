"""The arguments of a task and the value of a broadcast, as the body of a message.

A body is msgpack `[source, args, kwargs, parts]`, with the trees of a `Writer` and their `Parts`. A
command names classes as its state machine stores them, whichever tasks its release declares. Any
other caller uses the classes' own names.

Each copy writes the body of a command itself, and equal values may give different bytes. So no
decision and no checksum may depend on such a body, but only on its `Measure`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import cache, cached_property, lru_cache
from typing import Any, Final
from uuid import UUID

from msgspec.structs import astuple

from rafthttp.features.jobs.job import check_name
from rafthttp.features.queues import calls
from rafthttp.features.queues.operations import Put
from rafthttp.features.queues.parts import check_parts, drop_shared_defaults, parts_in
from rafthttp.features.queues.running import claim_room
from rafthttp.raft.support.durations import Duration
from rafthttp.state.encoding.methods import Method, MethodSignature
from rafthttp.state.values.annotations.declared import form_of
from rafthttp.state.values.annotations.types import Types
from rafthttp.state.values.measures import Measure, measure
from rafthttp.state.values.packing import (
    ARGUMENT_DEPTH_MAX,
    RefusedError,
    UnnamedClassError,
    UnreadableError,
    pack,
    unpack,
)
from rafthttp.state.values.reader import Reader
from rafthttp.state.values.resets import filled_attributes, resettable
from rafthttp.state.values.table import Table
from rafthttp.state.values.writer import Writer

_log: Final = logging.getLogger("rafthttp.node")

QUEUE_PREFIX: Final = "task/"
DECLARED: Final = "_raft_task"
"""Attribute of a function that is a task: its `TaskSignature`."""

_UNCHECKED, _COMMAND, _CHECKED = range(3)
"""The source of a body: a caller without the task's annotations, a command, or one with them."""
_COMMAND_HEAD: Final = bytes([0x94, _COMMAND])
"""Begins the body of a command: an array of four, and its source."""

OPTIONS: Final = ("delay", "key", "priority", "expires")


class TaskSignature:
    """The name and the parameters of a task."""

    def __init__(self, name: str, function: Callable[..., Any]) -> None:
        self.name = name
        self._function = function

    @cached_property
    def method(self) -> Method:
        """Checks the arguments. It raises `TypeError` for a parameter that cannot be kept."""
        types = Types()
        signature = MethodSignature("", self._function, types, is_method=False)
        for name in OPTIONS:
            parameter = signature.python.parameters.get(name)
            if parameter is not None and parameter.kind is not parameter.POSITIONAL_ONLY:
                raise TypeError(
                    f"the task {self.name} has a parameter {name}, which is an option of enqueue."
                    " Rename it, or put a / behind it"
                )
        return Method(signature, "", types.table(signature.defaults()), is_query=False)

    def write(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Check arguments, and return their body. The runner adds the defaults."""
        method = self.method
        method.bound(args, kwargs)
        given = method.given(args, kwargs)
        method.write(given, method.table)
        return _written(method.table, (), given, _CHECKED)

    def read(self, body: bytes, stored: Table, *, is_strict: bool = True) -> tuple[Any, ...]:
        """Return all arguments in a body by position, or raise `TypeError` if they do not fit.

        Args:
            body: of a message.
            stored: the table of the state machine.
            is_strict: whether to refuse what another release has written, if a value would change.
        """
        method = self.method
        try:
            source, trees, kwargs, parts = unpack(body)
            reader = Reader(stored if source == _COMMAND else method.table)
            args = [reader.value(one) for one in trees]
            reader.values(kwargs)
            check_parts(parts if is_strict else {}, method.table)
        except (UnreadableError, ValueError, TypeError, AttributeError, LookupError) as error:
            raise TypeError(f"the message cannot be read: {error}") from error
        method.bound(args, kwargs)
        given = method.given(args, kwargs)
        method.write(given, method.table, has_limits=source != _CHECKED)
        return astuple(method.bind(**given))


def build_enqueue_call(
    task: Callable[..., Any] | TaskSignature | str,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    delay: Duration,
    key: str | int | UUID | None,
    priority: int,
    expires: Duration | None,
) -> calls.QueueCall[int]:
    """Return the call for `enqueue` of a node or a client."""
    queue, signature = _find(task)
    body = write_body(args, kwargs) if signature is None else signature.write(args, kwargs)
    return calls.put(
        queue, body, priority=priority, delay=delay, expires=expires, key=key, **claim_room(queue)
    )


def build_command_put(
    table: Table,
    task: str,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    delay: Duration,
    key: str | int | UUID | None,
    priority: int,
    expires: Duration | None,
    *,
    is_tolerant: bool = False,
) -> Put:
    """Return the operation for `StateMachine.enqueue`, whose table has the stored names.

    With `is_tolerant`, it writes the `stand_in` of a value, which a restored copy has in its place.
    """
    if not isinstance(task, str):
        raise TypeError("self.enqueue takes the name of a task, which every release reads alike")
    try:
        body = _written(table, args, kwargs, _COMMAND, is_tolerant)
    except RefusedError as error:
        raise TypeError(f"an argument of self.enqueue cannot be kept: {error}") from None
    put = calls.build_put(_find(task)[0], body, priority, delay, expires, key)
    if table.new_parts and (values := [*args, *kwargs.values()]):
        _warn_of_new_attributes(table, task, values)
    return put


def measure_arguments(table: Table, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Measure:
    """Return the measure of arguments that `build_command_put` has accepted."""
    names = sorted(kwargs)
    return measure(table, [len(args), *args, *names, *map(kwargs.get, names)])


def is_written_by_command(queue: str, body: bytes) -> bool:
    """Return whether a command has written the body of a message."""
    return queue.startswith(QUEUE_PREFIX) and body.startswith(_COMMAND_HEAD)


def _warn_of_new_attributes(table: Table, task: str, values: list[Any]) -> None:
    """Name the filled attributes that a command's message leaves out, as they are not active."""
    *_, filled = filled_attributes(table, resettable(table, table.new_parts), values)
    for kind, name in filled:
        _warn_once(task, f"{kind.__name__}.{name}")


@cache
def _warn_once(task: str, attribute: str) -> None:
    _log.warning(
        "a command has filled %s for the task %s, which gets the default until the new release is"
        " active. Raise `version`, and fill it only where self.entry.version is at least that",
        attribute,
        task,
    )


def write_body(args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
    """Return the body for values without annotations, or raise `TypeError`."""
    classes: tuple[type, ...] = ()
    while True:
        try:
            return _written(_table_for(classes), args, kwargs, _UNCHECKED)
        except UnnamedClassError as error:
            if error.kind in classes or form_of(error.kind) is None:
                raise TypeError(str(error)) from None
            classes += (error.kind,)
        except RefusedError as error:
            raise TypeError(str(error)) from None


@lru_cache(maxsize=256)
def build_value_reader(kind: Any) -> Callable[[bytes], Any]:
    """Return what reads the body of a broadcast, and raises `TypeError` unless it is a `kind`."""

    def subscribe(value: Any) -> None: ...

    subscribe.__annotations__ = {"value": kind}
    signature = TaskSignature("subscribe", subscribe)
    table = signature.method.table
    return lambda body: signature.read(body, table, is_strict=False)[0]


@lru_cache(maxsize=256)
def _table_for(annotations: tuple[Any, ...]) -> Table:
    """Return the table of the classes that some annotations name."""
    types = Types()
    for annotation in annotations:
        types.add(annotation, "the value")
    return types.table()


def _find(task: Callable[..., Any] | TaskSignature | str) -> tuple[str, TaskSignature | None]:
    """Return the queue of a task, and its signature unless it is only named."""
    if isinstance(task, str):
        check_name(task, "task")
        return QUEUE_PREFIX + str.__str__(task), None
    signature = task if isinstance(task, TaskSignature) else getattr(task, DECLARED, None)
    if signature is None:
        raise TypeError(f"{task!r:.100} is no task: give it @node.task, or pass the name of a task")
    return QUEUE_PREFIX + signature.name, signature


def _written(
    table: Table,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    source: int,
    is_tolerant: bool = False,
) -> bytes:
    writer = Writer(table, ARGUMENT_DEPTH_MAX)
    writer.is_strict = True
    writer.is_tolerant = is_tolerant
    trees = [writer.tree(one) for one in args]
    named = {name: writer.tree(one) for name, one in kwargs.items()}
    is_safe = writer.is_plain or source == _COMMAND  # the state's classes are checked at each start
    parts = {} if is_safe else parts_in([trees, named], table)
    if parts and writer.referred:
        drop_shared_defaults(parts, [*args, *kwargs.values()], table)
    return pack([source, trees, named, parts])
