"""`Cell`, and the samples of all cells."""

from typing import NamedTuple

from harness.state.pairs.changes import DEFAULTS, LISTED_CHANGES, build_change
from harness.state.pairs.classes import CLASSES
from harness.state.pairs.retypings import CONTAINERS, RETYPINGS
from harness.state.pairs.sampling import Matrix

ROLES = ("stored", "only returned", "in a union", "its tag changes")
USES = ("build", "parse", "assign", "compare", "copy", "dump", "wrap", "wrap and dump")
MARKS = ("with version", "without version", "with back")


class Cell(NamedTuple):
    """One pair of programs, and the command with which the old one fills the state.

    Attributes:
        kind: of the class `Order`.
        role: if it is "only returned", no field or command names the class. With "its tag changes",
            the changed attribute is the discriminator of a union.
        change: that the new program makes to it.
        use: what the command does with an order. To "wrap" it is to put it into another model.
        container: of a retyped value.
        default: of a retyped attribute.
        value: the position of the retyping's value that the caller gives.
        mark: the keywords of a mark with a converter. Only an earlier raft-http took `back`.
    """

    kind: str
    role: str
    change: str
    use: str
    container: str = "plain"
    default: str = "no default"
    value: int = 0
    mark: str = "with back"

    def __str__(self):
        return "-".join(map(str, self)).replace(" ", "_")

    @property
    def has_union(self):
        """Whether an order is one of two classes."""
        return self.role in ("in a union", "its tag changes")

    def is_possible(self):
        """Return whether the libraries allow both programs."""
        kind = CLASSES[self.kind]
        if self.use == "wrap and dump" and self.kind in ("attrs", "struct"):
            return False
        if self.change in LISTED_CHANGES:
            has_default = self.kind == "typed dictionary" and build_change(self).is_about_default
            is_plain = (self.container, self.default, self.value) == ("plain", "no default", 0)
            return is_plain and not has_default and self.role != "its tag changes"
        retyping = RETYPINGS[self.change]
        if self.container == "optional" and "None" in retyping.old + retyping.new:
            return False
        if self.role == "its tag changes":
            are_literals = retyping.old.startswith("Literal") and retyping.new.startswith("Literal")
            if not (are_literals and kind.has_discriminator and self.container == "plain"):
                return False
        if self.default == "no default":
            return True
        if self.default == "another default" and self.container != "plain":
            return False  # only the mark of a whole attribute names a default
        return self.kind != "typed dictionary" and CONTAINERS[self.container].is_immutable

    def list_combinations(self):
        """Return the choices that act together, so that pairs of them are not enough."""
        return [
            (self.kind, self.change, self.mark),
            (self.change, self.default, self.value, self.mark),
            (self.change, self.container, self.mark),
        ]


CELLS = Matrix(
    Cell,
    (CLASSES, ROLES, [*LISTED_CHANGES, *RETYPINGS], USES, CONTAINERS, DEFAULTS, (0, 1), MARKS),
)
