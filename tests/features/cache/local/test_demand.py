"""Which rhythms of reads get a lease."""

import pytest

from rafthttp.features.cache.local.demand import ReadDemand

ONE_READ = [(0, 1)]
SEVERAL_READS = [(0, 1), (0.5, 7)]
SEVERAL_WORKERS = [(0, 1), (0.01, 1), (0.1, 1), (0.5, 4), (0.51, 4), (0.6, 4)]
TWO_PROBES = [(0, 1), (2, 1)]


def leases_after(demand, began, reports):
    """Return whether a lease is wanted after each report, which is an offset and a count."""
    wanted = []
    for offset, reads in reports:
        demand.count_report(reads, began + offset)
        wanted.append(demand.wants_lease(began + offset))
    return wanted


@pytest.fixture
def quiet():
    demand = ReadDemand()
    demand.count_report(1, -100)
    return demand


def test_the_first_read_after_a_start_gets_a_lease_for_five_seconds():
    demand = ReadDemand()
    assert not demand.wants_lease(0)
    demand.count_report(1, 0)
    assert [demand.wants_lease(now) for now in (0, 5, 5.1)] == [True, True, False]


@pytest.mark.parametrize("gap", [5.1, 6, 7, 30, 3600])
@pytest.mark.parametrize("reports", [ONE_READ, SEVERAL_READS, SEVERAL_WORKERS, TWO_PROBES])
def test_rare_requests_get_one_lease_and_then_none(gap, reports):
    demand = ReadDemand()
    period = reports[-1][0] + gap
    wanted = [any(leases_after(demand, number * period, reports)) for number in range(50)]
    assert wanted == [True] + [False] * 49


@pytest.mark.parametrize("period", [1, 2, 4.9])
def test_regular_reads_find_a_lease_from_the_third_on(quiet, period):
    found = []
    for number in range(10):
        found.append(quiet.wants_lease(number * period))
        quiet.count_report(1, number * period)
    assert found == [False] * 2 + [True] * 8
    assert leases_after(quiet, 1000, ONE_READ) == [True], "a break costs no further miss"


def test_a_host_that_becomes_busy_gets_a_lease_within_its_first_visit(quiet):
    assert leases_after(quiet, 0, [(0, 1), (0.01, 32)]) == [False, True]
    assert leases_after(quiet, 0, [(0.5, 1000), (1, 1000)]) == [True, True]
    assert quiet.wants_lease(6)


def test_the_lease_of_one_burst_ends_a_second_after_it(quiet):
    assert leases_after(quiet, 0, [(0, 1), (0.5, 100)]) == [False, True]
    assert not quiet.wants_lease(1.6)
