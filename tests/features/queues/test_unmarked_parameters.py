"""Cents that reach a task as euros, because its parameter lacks the mark, cause a warning."""

from decimal import Decimal

import pytest

from harness.state.converted_shops import Price, shop_of
from harness.state.typed_members import Members
from rafthttp.features.queues.arguments import TaskSignature, write_body


@pytest.mark.parametrize(
    ("kind", "sent", "received", "warnings"),
    [
        (Decimal, 450, 450, 1),
        (list[Decimal], [450], [450], 1),
        (Price, 450, Decimal("4.5"), 0),
        (Decimal, Decimal("4.5"), Decimal("4.5"), 0),
        (float, 450, 450, 0),
    ],
)
def test_only_an_unconverted_value_of_the_changed_type_warns(
    kind, sent, received, warnings, caplog
):
    def remind(price: kind): ...

    members = Members(shop_of(int))
    members.deploy(shop_of(Price, 2))
    rules = members.first.fsm.rules.of[""]
    signature = TaskSignature("remind", remind)
    for _ in range(2):
        assert signature.read(write_body([sent], {}), rules.table, fit=rules.fit) == (received,)
    assert caplog.text.count("its parameter price, and no converter runs") == warnings
