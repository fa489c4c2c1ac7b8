"""`Matrix`: chooses some cells from a product of choices that is too large to run."""

import itertools
import random


class Matrix:
    """All cells that one choice on each axis gives.

    Args:
        kind: the class of a cell, a named tuple with `is_possible` and `list_combinations`.
        axes: the choices for each of its attributes.
    """

    def __init__(self, kind, axes):
        self._kind = kind
        self._axes = [list(axis) for axis in axes]
        self._covers = {}

    def sample(self, seed, count):
        """Return some cells at random."""
        chooser = random.Random(seed)  # noqa: S311 - no secret
        cells = {}
        while len(cells) < count:
            cell = self._kind._make(map(chooser.choice, self._axes))
            if cell.is_possible():
                cells[cell] = None
        return list(cells)

    def cover(self, seed):
        """Return cells that have each pair of choices, and each combination that a cell lists."""
        if seed not in self._covers:
            self._covers[seed] = self._find_cover(seed)
        return self._covers[seed]

    def _find_cover(self, seed):
        cells = [
            one
            for one in map(self._kind._make, itertools.product(*self._axes))
            if one.is_possible()
        ]
        random.Random(seed).shuffle(cells)  # noqa: S311 - no secret
        covered = set()
        chosen = []
        for cell in cells:
            combinations = {*itertools.combinations(enumerate(cell), 2), *cell.list_combinations()}
            if not combinations <= covered:
                covered |= combinations
                chosen.append(cell)
        return chosen
