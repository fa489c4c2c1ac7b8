"""Judge a cell by the old program, with the user's converters applied to its answers."""

import warnings
from typing import NamedTuple

from harness.state.pairs.changes import build_change
from harness.state.pairs.programs import loaded, write_program
from harness.state.pairs.values import carry, with_types
from harness.state.typed_members import Members
from rafthttp.client.invocation import Invocation
from rafthttp.features.queues.arguments import TaskSignature, build_command_put
from rafthttp.features.queues.broadcast_values import build_value_reader, write_broadcast
from rafthttp.features.queues.task_versions import add_version
from rafthttp.raft.errors import ReplicaFailedError, VersionError
from rafthttp.state.marks.caller_class import CallerClass
from rafthttp.state.replica.stored_log import list_warnings


class Verdict(NamedTuple):
    """What happened in a cell.

    Attributes:
        difference: from the old program, or nothing if all is right.
        refusal: with which the start, a call or a reader has refused, or nothing.
        warnings: of the start, as far as they name the changed attribute and the pause.
    """

    difference: str = ""
    refusal: str = ""
    warnings: tuple[str, ...] = ()


class _DifferenceError(Exception):
    pass


class _RefusedError(Exception):
    pass


def judge(cell):
    """Run a cell, with one copy of each program, while the old one is active."""
    with (
        loaded("old_shop", write_program(cell, is_new=False)) as old,
        loaded("new_shop", write_program(cell, is_new=True)) as new,
    ):
        pair = _Pair(cell, old, new)
        try:
            named = pair.start()
        except ReplicaFailedError as error:
            return Verdict(refusal=f"the start: {error}")
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("error")
                pair.compare()
        except _RefusedError as error:
            return Verdict(refusal=str(error), warnings=named)
        except _DifferenceError as error:
            return Verdict(difference=str(error), warnings=named)
        return Verdict(warnings=named)


class _Pair:
    def __init__(self, cell, old, new):
        self._cell = cell
        self._change = build_change(cell)
        self._old = old
        self._new = new
        self._caller = new if cell.caller == "new" else old
        self._stored = "Kept" if cell.role == "only returned" else "Order"
        self._oracle = Members(old.Shop)
        self._members = Members(old.Shop)

    def start(self):
        """Start the new program on the old one's data, and return the warnings of its mark."""
        self._members.deploy(self._new.Shop)
        place = f"Order.{self._change.marked or self._change.new.names[0]}"
        return tuple(
            warning
            for warning in list_warnings(self._members.first.fsm.rules)
            if place in warning and "`rafthttp release pause`" in warning
        )

    def compare(self):
        if self._cell.is_message:
            self._compare_message()
        else:
            self._compare_call()

    def _compare_call(self):
        old = self._old
        name = "act" if self._cell.place == "command" else "look"
        self._oracle.call(old.Shop.add, old.given(getattr(old, self._stored)))
        expected = self._oracle.call(getattr(old.Shop, name))
        try:
            self._call("add", self._caller.given(getattr(self._caller, self._stored)))
            found = self._call(name)
            rolled_back = self._members.first.restarted(old.Shop).state
        except VersionError as error:
            raise _RefusedError(f"the call: {error}") from error
        except Exception as error:
            raise _DifferenceError(f"a right call has raised {error!r}") from error
        self._check("the caller", self._caller, found, expected)
        state = self._oracle.first.state
        for item, expected_item in zip(rolled_back.items, state.items, strict=True):
            self._check("the state", old, item, expected_item)
        self._check("the state", old, str(rolled_back.notes), str(state.notes))

    def _call(self, name, *args):
        """Call the new member: through its node, or as a client with the old program."""
        function = getattr(self._new.Shop, name)
        if self._caller is self._new:
            return self._members.call(function, *args)
        fsm = self._members.first.fsm
        rules = fsm.rules.of[""]
        call = Invocation(getattr(self._old.Shop, name), args, {}, "key")
        request = call.request(is_described=True)
        client = CallerClass(
            fsm.application._definition, request.description, rules.fit.find_former, rules.shapes
        )
        arguments = client.arguments(fsm.method(function), request.arguments)
        method, entry = fsm.encode(function, (), arguments)
        answer = fsm.answer_query(method, entry) if method.is_query else self._members.apply(entry)
        return call.result(client.answer(method, fsm.table_of(method), answer))

    def _compare_message(self):
        """Let the caller send an order, and for a task also a command, which has the old shape."""
        old = self._old
        sent = self._caller.given(self._caller.Order)
        if self._cell.place == "subscriber":
            self._receive(write_broadcast(sent), self._caller)
            return
        if self._stored == "Order":
            self._oracle.call(old.Shop.add, old.given(old.Order))
            member = self._oracle.first.restarted(self._caller.Shop)
            table = member.fsm.rules.of[""].compared
            put = build_command_put(table, "receive", member.state.items, {}, 0, None, 0, None)
            self._receive(put.body, old)
        body = TaskSignature("receive", self._caller.receive).write([sent], {})
        self._receive(add_version(body, self._caller.Shop.version), self._caller)

    def _receive(self, body, shape):
        """Let a process of each release read and use an order that has the shape of a program."""
        for program, members in ((self._new, self._members), (self._old, self._oracle)):
            reader = f"the {'old' if program is self._old else 'new'} {self._cell.place}"
            try:
                order = self._read(program, members.first.fsm.rules.of[""], body)
            except TypeError as error:
                raise _RefusedError(f"{reader}: {error}") from error
            own = program.given(program.Order)
            if program is not shape:
                self._check(reader, program, order, self._old.given(self._old.Order))
                if self._change.migration:  # the reader gets the earlier shape
                    continue
            # Outside of commands and queries, a class works as in a process without a node.
            found = (order, program.use(order, program.SAME, program.OTHER))
            expected = (own, program.use(own, program.SAME, program.OTHER))
            if [_view(program, one) for one in found] != [_view(program, one) for one in expected]:
                raise _DifferenceError(f"{reader} has {found!r}, and not {expected!r}")

    def _read(self, program, rules, body):
        if self._cell.place == "subscriber":
            return build_value_reader(program.Item)(body)
        return TaskSignature("receive", program.receive).read(body, rules.table, fit=rules.fit)[0]

    def _check(self, reader, program, found, old_value):
        """Compare what a program has with the value of the old program, in the former's shape."""
        expected = _view(self._old, old_value)
        if program is self._new and not isinstance(old_value, bool | str):
            values = {name: self._old.get(old_value, name) for name in self._old.NAMES}
            values = self._new.converted(**carry(values, self._new))
            if self._cell.kind == "model with enum values" and type(found) is program.Order:
                values = dict(program.Order(tag="order", **values))
            expected = _with_types({name: values[name] for name in program.NAMES})
        if _view(program, found) != expected:
            raise _DifferenceError(f"{reader} has {found!r}, and the old program {old_value!r}")


def _view(program, result):
    if isinstance(result, bool | str):
        return result
    return _with_types({name: program.get(result, name) for name in program.NAMES})


def _with_types(values):
    return {name: with_types(value) for name, value in values.items()}
