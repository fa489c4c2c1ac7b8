"""The models of leases and readmission hold within their bounds, and break without a rule.

`make wide PART=models` runs this file. docs/internals/simulations.md has the same bounds.
"""

import pytest

from harness.models.search import Bounds, IncompleteSearchError, rules_of, search

LEASES = Bounds("leases", terms=2, changes=1, entries=4)
LEASES_WITH_RESTART = LEASES._replace(restarts=1)
READMISSION = Bounds("readmission", terms=3, changes=1, entries=5, lost_disks=1)
TWO_READMISSIONS = Bounds("readmission", terms=3, changes=2, entries=6, lost_disks=2)

# A model that cannot take some of its steps holds, too. So a change of a count needs a reason.
STATES = {
    LEASES._replace(terms=3): 6_485_431,
    LEASES._replace(changes=2, entries=5): 4_949_095,
    LEASES_WITH_RESTART: 2_002_766,
    TWO_READMISSIONS: 974_315,
}
NEEDED_RULES = {
    "ARRIVING_WRITE_CLEARS_TABLE": LEASES,
    "LEASE_BEGINS_ONCE_APPLIED": LEASES,
    "WRITES_ARE_HELD": LEASES,
    "NEW_LEADER_WAITS": LEASES,
    "RESTARTED_HOLDER_WAITS": LEASES_WITH_RESTART,
    "REMOVAL_IS_HELD": LEASES,
    "QUORUM_CONFIRMS_GRANT": LEASES,
    "NEW_LEADER_WAITS_FOR_LEAVING_MEMBER": LEASES,
    "FIRST_ENTRY_IS_HELD": LEASES,
    "LEADER_COMMITS_BEFORE_GRANT": LEASES,
    "TABLE_FILLS_ONCE_APPLIED": LEASES,
    "EMPTY_MEMBER_WAITS": READMISSION,
    "VOTES_FROM_POSITION": READMISSION,
    "ADOPTS_TERM": READMISSION,
    "CAMPAIGNS_FROM_POSITION": TWO_READMISSIONS,
    "ANSWER_FOLLOWS_COMMIT": READMISSION,
}
RULES_WITHOUT_A_KNOWN_VIOLATION = [
    "LEAVING_MEMBER_GETS_NO_LEASE",
    "JOINING_MEMBER_GETS_NO_LEASE",
    "LEASE_BEGINS_IN_ITS_TERM",
    "QUORUM_CONFIRMS_ANSWER",
]


@pytest.mark.parametrize("bounds", STATES, ids=lambda bounds: "-".join(map(str, bounds)))
def test_a_model_holds_in_every_state_within_its_bounds(bounds, tmp_path):
    result = search(bounds, tmp_path)
    assert result.violation is None, result.violation
    assert result.states == STATES[bounds]


@pytest.mark.parametrize("rule", NEEDED_RULES)
def test_a_model_breaks_without_a_rule(rule, tmp_path):
    result = search(NEEDED_RULES[rule], tmp_path, rule)
    assert "assertion violated" in (result.violation or "")


def test_each_rule_of_the_models_is_listed():
    listed = [*NEEDED_RULES, *RULES_WITHOUT_A_KNOWN_VIOLATION]
    assert sorted(listed) == sorted([*rules_of("leases"), *rules_of("readmission")])


@pytest.mark.parametrize(
    ("limit", "cause"), [({"steps_max": 5}, "too small"), ({"megabytes_max": 72}, "MEMLIM")]
)
def test_an_incomplete_search_is_no_pass(limit, cause, tmp_path):
    with pytest.raises(IncompleteSearchError, match=cause):
        search(READMISSION, tmp_path, "QUORUM_CONFIRMS_ANSWER", **limit)
