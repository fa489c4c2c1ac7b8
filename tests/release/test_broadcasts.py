"""A subscriber of the previous release reads each broadcast of today's code in its own types."""

from decimal import Decimal

import pytest

from harness.state.converted_shops import ORDER_MAKERS, Price
from rafthttp.features.queues.broadcast_values import write_broadcast

pytestmark = [pytest.mark.wide, pytest.mark.process]

SUBSCRIBER = """
import sys
from decimal import Decimal

from harness.state.converted_shops import ORDER_MAKERS, Price
from rafthttp.features.queues.broadcast_values import build_value_reader

form, body = sys.argv[1:]
for kind in (int, Price, Decimal):
    print(repr(build_value_reader(ORDER_MAKERS[form](kind))(bytes.fromhex(body)).price))
"""


@pytest.mark.parametrize("form", ["dataclass", "model", "named tuple"])
def test_old_code_gets_cents_and_new_code_euros(release, form, tmp_path):
    published = write_broadcast(ORDER_MAKERS[form](Price)(price=Decimal("4.5")))
    (tmp_path / "subscriber.py").write_text(SUBSCRIBER)

    environment = release.environment(tmp_path, tmp_path)
    heard = release.run(environment, "subscriber", form, published.hex())

    assert heard.split() == ["450", "Decimal('4.5')", "Decimal('4.5')"]
