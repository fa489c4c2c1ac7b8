"""The methods by which the containers of Python change."""

from typing import Final

CHANGING_METHODS: Final = frozenset({
    *("add", "append", "appendleft", "clear", "difference_update", "discard", "extend"),
    *("extendleft", "insert", "intersection_update", "move_to_end", "pop", "popitem", "popleft"),
    *("remove", "reverse", "rotate", "setdefault", "sort", "subtract", "update"),
})  # fmt: skip
