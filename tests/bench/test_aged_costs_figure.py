"""The load that fills and turns over all stores of a site."""

import pytest

from bench.figures.aged_costs import measure
from bench.peers.aged_loads import LIMIT_BYTES
from bench.peers.aged_stores import NAMESPACES


@pytest.mark.wide
def test_a_quick_run_fills_the_stores_and_turns_them_over(tmp_path):
    """The figure itself raises if a namespace has evicted nothing, or no dead letter is dropped."""
    rows = dict(measure(True, tmp_path).table)
    stored_mib = int(rows["stored by the client in all"].removesuffix(" MiB"))
    # The fill and both turnovers each write the namespaces, and both allowances of four queues.
    assert stored_mib << 20 > 3 * (len(NAMESPACES) + 2 * 4) * LIMIT_BYTES
