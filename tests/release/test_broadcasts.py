"""A subscriber with release 0.11 reads each broadcast of today's code in its own types."""

from decimal import Decimal

import pytest

from harness.releases.library import FIRST_WITH_PAUSES, build
from harness.state.converted_shops import ORDER_MAKERS, Price, shop_of
from harness.state.typed_members import Members
from rafthttp.features.queues.broadcast_values import write_broadcast
from rafthttp.features.queues.earlier_broadcasts import put_earlier_body_first

pytestmark = [pytest.mark.wide, pytest.mark.process]

SUBSCRIBER = """
import sys
from decimal import Decimal

from harness.state.converted_shops import ORDER_MAKERS, Price
from rafthttp.features.queues.arguments import build_value_reader

form, pending, active = sys.argv[1:]
for kind, body in [(int, pending), (Price, pending), (Price, active), (Decimal, active)]:
    print(repr(build_value_reader(ORDER_MAKERS[form](kind))(bytes.fromhex(body)).price))
"""


@pytest.mark.parametrize("form", ["dataclass", "model", "named tuple"])
def test_old_code_gets_cents_until_the_activation_and_new_code_always_euros(form, tmp_path):
    first, marked = map(ORDER_MAKERS[form], (int, Price))
    members = Members(shop_of(first))
    members.deploy(shop_of(marked, 2))
    published = write_broadcast(marked(price=Decimal("4.5")))
    pending = put_earlier_body_first(published, members.first.fsm.rules.of[""].fit)
    members.activate()
    active = put_earlier_body_first(published, members.first.fsm.rules.of[""].fit)
    (tmp_path / "subscriber.py").write_text(SUBSCRIBER)
    library = build(FIRST_WITH_PAUSES)

    heard = library.run(
        library.environment(tmp_path, tmp_path), "subscriber", form, pending.hex(), active.hex()
    )

    assert heard.split() == ["450", *3 * ["Decimal('4.5')"]]
