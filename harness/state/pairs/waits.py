"""`Wait`: a value that waits somewhere while releases convert it, and those releases."""

from typing import NamedTuple

from harness.state.pairs.classes import CLASSES
from harness.state.pairs.programs import IMPORTS, declare_class
from harness.state.pairs.retypings import CONTAINERS, RETYPINGS, Retyping
from harness.state.pairs.sampling import Matrix

STORED_TASKS = ("task from a command", "dead letter")
SENT_TASKS = ("task from a view", "task from a Client", "task of a worker")
TASKS = (*STORED_TASKS, *SENT_TASKS)
PLACES = ("state", *TASKS, "broadcast", "remembered result")
UNMARKED = ("no mark", "any type", "a class without the mark")
HOLDERS = (*CLASSES, "no class", "only the parameter", *UNMARKED)
RELEASES = ("one", "then to bytes", "then to a related type", "then without marks")
COURSES = ("waits", "is sent early", "is sent late", "is new", "meets old code")

CHANGES = RETYPINGS | {
    "another unit": Retyping("int", "int", (("450", "4500"), ("9", "90")), "old * 10", ""),
    "a time zone": Retyping(
        "datetime",
        "datetime",
        tuple(
            (f"datetime(2026, 1, {day})", f"datetime(2026, 1, {day}, tzinfo=UTC)") for day in (2, 3)
        ),
        "old.replace(tzinfo=UTC)",
        "",
    ),
}

_RELATED = {
    "int to Decimal": "Decimal to int",
    "int to an equal Decimal": "Decimal to int",
    "Decimal to int": "int to Decimal",
    "str to date": "date to datetime",
    "a union to its part": "int to float",
    "a union to its part in another unit": "another unit",
    "another unit": "another unit",
}
"""A second change that begins with the new type of a first one."""

_PROGRAM = """
{declarations}
{classes}
Item = {item}

def hold(price):
    return {holder}

def converted(price):
    return {converted}

def receive(price: Item) -> None: ...

class Shop(StateMachine{keywords}):
    version = {version}
    {field}

    @command
    def keep(self) -> None:
        self.price.append(hold({value}))

    @command
    def send(self) -> None:
        self.enqueue("receive", hold({value}))

    @command
    def quote(self) -> {result}:
        return hold({value})

def given():
    return hold({value})
"""


class Wait(NamedTuple):
    """One value, and the releases that it waits through. Each is deployed in a pause.

    Attributes:
        place: where it waits. Only a worker declares the "task of a worker".
        holder: a kind of class, whose attribute has the mark. With "no class", a field, a result
            and the task's parameter have it. With "only the parameter", the state has none. With
            one of `UNMARKED`, only the state has it.
        retyping: of the second release.
        container: of the marked type.
        value: its position among the values of the retyping.
        releases: whether a third release follows, and what it does.
        course: usually the first release writes it, and the last one reads it. The last one may
            also write it, "early" in the pause or once it is active; or the first one "late", after
            the activation. With "meets old code", the last one writes and the first one reads.
        has_versions: whether the marks have `version=`.
        is_task_checked: whether the task has `version=`, as it would for further parameters.
        is_client_declared: whether each `Client` has `version=`.
    """

    place: str
    holder: str
    retyping: str
    container: str = "plain"
    value: int = 0
    releases: str = "one"
    course: str = "waits"
    has_versions: bool = True
    is_task_checked: bool = False
    is_client_declared: bool = True

    def __str__(self):
        return "-".join(map(str, self)).replace(" ", "_")

    @property
    def has_class(self):
        """Whether an object holds the value."""
        return self.holder in (*CLASSES, "a class without the mark")

    def is_possible(self):
        """Return whether the choices fit each other, and the programs declare their change."""
        retyping = CHANGES[self.retyping]
        is_message = self.place in (*SENT_TASKS, "broadcast")
        has_client = self.place in ("task from a Client", "broadcast")
        has_reader = self.place in ("broadcast", "remembered result")
        is_outside_state = self.holder == "only the parameter"
        return not any(
            (
                self.container == "optional" and "None" in retyping.old + retyping.new,
                self.releases == "then to a related type" and self.retyping not in _RELATED,
                self.holder in UNMARKED and (self.place == "state" or self.is_task_checked),
                self.holder == "a class without the mark" and not is_message,
                self.holder == "any type" and bool(retyping.new_classes),  # it names no enum
                is_outside_state and not is_message,
                self.course != "waits" and (self.releases != "one" or self.place == "state"),
                self.course in ("is sent early", "is sent late") and not is_message,
                self.course == "meets old code" and not has_reader,
                self.is_task_checked and self.place not in TASKS,
                not self.is_client_declared and not has_client,
                # Here no version, no state and no task knows of the change.
                not self.is_client_declared and is_outside_state and self.place == "broadcast",
            )
        )

    def write_programs(self):
        """Return the source of each release."""
        first = CHANGES[self.retyping]
        old, new = first.values[self.value]
        programs = [self._write(1, first.old_classes, first.old, first.old, old)]
        programs.append(self._write(2, self._declare(first, 2), "Price", first.new, new))
        if self.releases == "then without marks":
            declarations = f"{first.new_classes}\nEarlier = {first.new}\ndef to_3(old): return old"
            programs.append(self._write(3, declarations, first.new, first.new, new))
        elif self.releases != "one":
            is_related = self.releases == "then to a related type"
            second = CHANGES[_RELATED[self.retyping]] if is_related else _to_bytes(first)
            programs.append(self._write(3, self._declare(second, 3), "Price", second.new, new))
        return programs

    def _declare(self, retyping, version):
        declarations = retyping.declare(version=version if self.has_versions else 0)
        return declarations.replace("def convert", f"def to_{version}").replace(
            "convert=convert", f"convert=to_{version}"
        )

    def _write(self, version, declarations, marked, unmarked, value):
        container = CONTAINERS[self.container]
        stored = container.annotation.format(marked)
        item = container.annotation.format(unmarked) if self.holder in UNMARKED else stored
        classes = ""
        if self.has_class:
            kind = self.holder if self.holder in CLASSES else "model with enum values"
            classes = declare_class(kind, "Order", [f"price: {item}"])
            item = "Order"
        elif self.holder == "any type":
            item = "Any"
        field = f"price: list[{stored if self.holder in UNMARKED else item}]"
        is_outside_state = self.holder == "only the parameter"
        is_result_marked = not is_outside_state and self.holder not in UNMARKED
        has_deleted_mark = version == 3 and self.has_versions and not is_outside_state
        return IMPORTS + _PROGRAM.format(
            declarations=declarations,
            classes=classes,
            item=item,
            holder="Order(tag='order', price=price)" if self.has_class else "price",
            converted=container.converted.format(f"to_{version}"),
            keywords=", migrated=2" if has_deleted_mark else "",
            version=version,
            field="count: int" if is_outside_state else field,
            value=container.value.format(value),
            result="Item" if is_result_marked else "Any",
        )


def _to_bytes(before):
    """Return a second change, whose converter would also take a value of the first release."""
    return Retyping(
        before.new,
        "bytes",
        (),
        "str(getattr(old, 'value', old)).encode()",
        "",
        new_classes=before.new_classes,
    )


def sample_waits(place, seed, count):
    """Return some cells for one place. A choice that is listed again is more likely."""
    axes = (
        [place],
        HOLDERS,
        CHANGES,
        CONTAINERS,
        (0, 1),
        RELEASES,
        (*COURSES, "waits", "is new", "is new"),
        (True, True, False),
        (False, True),
        (True, True, False),
    )
    return Matrix(Wait, axes).sample(f"{seed} {place}", count)
