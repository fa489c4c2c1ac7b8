"""`Wait`: a value that waits somewhere while its type changes, and the releases around it."""

from typing import NamedTuple

from harness.state.pairs.classes import CLASSES
from harness.state.pairs.programs import IMPORTS, declare_class
from harness.state.pairs.retypings import CONTAINERS, RETYPINGS, Retyping
from harness.state.pairs.sampling import Matrix

TASKS = ("task from a command", "task from a view", "task from a Client", "dead letter")
PLACES = ("state", *TASKS, "broadcast", "remembered result")
HOLDERS = (*CLASSES, "no class", "only the parameter", "no mark")
RELEASES = ("one", "then to bytes", "then to a related type")
SENDERS = ("first", "last")

_RELATED = {
    "int to Decimal": "Decimal to int",
    "int to an equal Decimal": "Decimal to int",
    "Decimal to int": "int to Decimal",
    "str to date": "date to datetime",
    "a union to its part": "int to float",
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

class Shop(StateMachine):
    version = {version}
    oldest = {oldest}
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
    """One value, and the releases that it waits through.

    Attributes:
        place: where it waits.
        holder: a kind of class, whose attribute has the mark. With "no class", a field, a result
            and the task's parameter have it. With "only the parameter", the state has none. With
            "no mark", it is a result whose annotation does not change.
        retyping: of the second release.
        container: of the marked type.
        value: its position among the values of the retyping.
        releases: whether a third release follows, and what it does.
        is_paused: whether each release has a pause, and an `oldest` that is its version.
        has_annotations: whether the converters have them.
        sender: the release of the writer. The last one writes before it is active.
    """

    place: str
    holder: str
    retyping: str
    container: str = "plain"
    value: int = 0
    releases: str = "one"
    is_paused: bool = True
    has_annotations: bool = False
    sender: str = "first"

    def __str__(self):
        return "-".join(map(str, self)).replace(" ", "_")

    @property
    def mark(self):
        """A pattern for what a fault or a warning must name. A subscriber reads a `value`."""
        if self.holder in CLASSES:
            return r"\bOrder\.price\b"
        return r"\bprice\b|^value " if self.place == "broadcast" else r"\bprice\b"

    def is_possible(self):
        """Return whether the choices fit each other."""
        retyping = RETYPINGS[self.retyping]
        is_message = self.place in ("task from a view", "task from a Client", "broadcast")
        return not any(
            (
                self.container == "optional" and "None" in retyping.old + retyping.new,
                self.releases == "then to a related type" and self.retyping not in _RELATED,
                self.holder == "no mark" and self.place != "remembered result",
                self.holder == "only the parameter" and not is_message,
                self.sender == "last" and not (is_message and self.releases == "one"),
            )
        )

    def list_combinations(self):
        """Return the choices that act together, so that pairs of them are not enough."""
        holder = self.holder if self.holder not in CLASSES or "enum" in self.holder else "a class"
        return [
            (self.place, self.retyping, self.value, self.releases, self.sender),
            (self.place, self.retyping, holder),
        ]

    def list_retypings(self):
        """Return the change of each release after the first."""
        retyping = RETYPINGS[self.retyping]
        if self.releases == "one":
            return [retyping]
        if self.releases == "then to a related type":
            return [retyping, RETYPINGS[_RELATED[self.retyping]]]
        return [retyping, _to_bytes(retyping)]

    def write_programs(self):
        """Return the source of each release."""
        first, *later = self.list_retypings()
        old, new = first.values[self.value]
        programs = [self._write(1, first.old_classes, first.old, old)]
        for version, retyping in enumerate([first, *later], 2):
            declarations = retyping.declare(has_annotations=self.has_annotations)
            programs.append(self._write(version, declarations, "Price", new))
        return programs

    def _write(self, version, declarations, kind, value):
        container = CONTAINERS[self.container]
        annotation = container.annotation.format(kind)
        has_class = self.holder in CLASSES
        classes = declare_class(self.holder, "Order", [f"price: {annotation}"]) if has_class else ""
        has_marked_state = self.holder != "only the parameter"
        return IMPORTS + _PROGRAM.format(
            declarations=declarations,
            classes=classes,
            item="Order" if has_class else annotation,
            holder="Order(tag='order', price=price)" if has_class else "price",
            converted=container.converted.format("convert"),
            version=version,
            oldest=version if self.is_paused else 1,
            field="price: list[Item]" if has_marked_state else "count: int",
            value=container.value.format(value),
            result="Item" if has_marked_state and self.holder != "no mark" else "Any",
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


WAITS = Matrix(
    Wait,
    (
        PLACES,
        HOLDERS,
        RETYPINGS,
        CONTAINERS,
        (0, 1),
        RELEASES,
        (True, False),
        (False, True),
        SENDERS,
    ),
)
