"""Publishers and subscribers of the previous release and of today's code misread no broadcast."""

from typing import Annotated

import pytest

from harness.state.converted_shops import ORDER_MAKERS
from rafthttp import Renamed, Was
from rafthttp.features.queues.broadcast_values import (
    OtherVersionError,
    build_value_reader,
    write_broadcast,
)
from rafthttp.state.sessions.client_versions import Versions

pytestmark = pytest.mark.wide

FORMS = ["dataclass", "model"]

PROGRAM = """
import sys
from typing import Annotated

from harness.state.converted_shops import ORDER_MAKERS
from rafthttp import Was
from rafthttp.features.queues.broadcast_values import (
    OtherVersionError,
    build_value_reader,
    write_broadcast,
)
from rafthttp.state.sessions.client_versions import Versions

form, *bodies = sys.argv[1:]
make_order = ORDER_MAKERS[form]
for body in bodies:
    try:
        print(build_value_reader(make_order(int))(bytes.fromhex(body), Versions(1, 1)).price)
    except OtherVersionError:
        print("refused")
mills = Annotated[int, Was(int, convert=lambda cents: 10 * cents, version=2)]
print(write_broadcast(make_order(mills)(price=4500), Versions(2, 2)).hex())
"""


@pytest.mark.parametrize("form", FORMS)
def test_each_side_gets_the_published_value_or_an_error(release, form, tmp_path):
    make_order = ORDER_MAKERS[form]
    mills = Annotated[int, Was(int, convert=lambda cents: 10 * cents, version=2)]
    with_rename = make_order(int, note=Annotated[str, Renamed("text")])
    in_cents = write_broadcast(with_rename(price=450), Versions(1, 1))
    in_mills = write_broadcast(make_order(mills)(price=4500), Versions(2, 2))
    (tmp_path / "program.py").write_text(PROGRAM)

    environment = release.environment(tmp_path, tmp_path)
    output = release.run(environment, "program", form, in_cents.hex(), in_mills.hex())

    *heard_in_cents, published = output.split()
    assert heard_in_cents == ["450", "refused"]
    body = bytes.fromhex(published)
    assert build_value_reader(make_order(mills))(body, Versions(2, 2)).price == 4500
    with pytest.raises(OtherVersionError):
        build_value_reader(make_order(int))(body, Versions(1, 1))
