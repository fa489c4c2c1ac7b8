"""A function may change to use a new parameter, but in nothing else."""

import ast

import pytest

from rafthttp.state.source.new_parameters import only_uses_new_parameters
from rafthttp.state.source.pieces import describe


def is_needed(before, now):
    """Compare two bodies. The second function has the further parameters `count` and `note`."""
    earlier = ast.parse(f"def add(self, name, price):\n {before}").body[0]
    present = ast.parse(f"def add(self, name, price, count=1, *, note=''):\n {now}").body[0]
    return only_uses_new_parameters(describe(earlier, {}), present, [])


@pytest.mark.parametrize(
    ("before", "now"),
    [
        ("self.add(Order(name, price))", "self.add(Order(name, price, note))"),
        ("self.add(Order(name, price))", "self.add(Order(name, price * count, note=note))"),
        ("self.add(Order(name, ''))", "self.add(Order(name, note))"),
        ("self.add(Order(name))", "self.add(Order(name, note=note.strip() or None))"),
        ("self.add({'name': name})", "self.add({'name': name, 'note': note})"),
        ("self.add((name, price))", "self.add((name, price, count))"),
        ("self.stock -= 1", "self.stock -= count"),
        ("self.total += price * 2", "self.total += price * count * 2"),
        ("self.total += price", "self.total += price * (101 - count) // 100"),
        ("self.total += price", "self.total += min(price, count)"),
        ("self.total += price", "self.total += 0 if note else price"),
        ("self.total += price", "due = price * count\n self.total += due"),
        ("self.name = name", "self.name = note or name"),
        ("self.name = name.strip()", "self.name = name.strip()[:count]"),
        ("if self.stock < 1: raise Empty", "if self.stock < count and not note: raise Empty"),
        ("if price and name: return", "if price and name and not note: return"),
        ("self.add(name)", "for _ in range(count): self.add(name)"),
        ("self.add(name)", "if note: self.notes.append(note)\n self.add(name)"),
        ("raise Empty(f'{name} is out')", "raise Empty(f'{name} is out{note}')"),
    ],
)
def test_what_a_new_parameter_needs_is_no_edit(before, now):
    assert is_needed(before, now)


@pytest.mark.parametrize(
    ("before", "now"),
    [
        ("self.add(Order(name, price))", "self.add(Order(name, price * 119 // 100, note))"),
        ("self.add(Order(name, price))", "self.add(Order(name.upper(), price, note=note))"),
        ("self.add({'price': price})", "self.add({'price': price + 5, 'note': note})"),
        ("self.stock -= 2", "self.stock -= count"),
        ("self.total += price * 0.9", "self.total += price * count * 0.8"),
        ("self.total += price", "self.total -= price * count"),
        ("self.total += price", "due = price * count\n self.total += due + 5"),
        ("if self.stock < 1: raise Empty", "if self.stock <= count: raise Empty"),
        ("if price > 10: return", "if price > 20 and not note: return"),
        ("self.add(name, 5)", "for _ in range(count): self.add(name, 6)"),
        ("self.add(name)", "self.add(name, note)\n self.total += 1"),
        ("self.add(name)\n self.total += 1", "self.add(name, note)\n self.last = note"),
    ],
)
def test_a_further_change_in_the_same_statement_is_an_edit(before, now):
    assert not is_needed(before, now)


def test_the_comparison_ends_for_a_statement_with_many_new_uses():
    many = ", ".join(f"part{number}=count + {number}" for number in range(40))
    assert is_needed("self.add(name)", f"self.add(name, {many})")
