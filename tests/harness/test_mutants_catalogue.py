"""There is a test for each planted bug and each checker that the bug names."""

import sys

import pytest

from harness.mutants import MUTANTS, Mutant
from harness.processes.program import Program

CORE = "tests/raft/core/test_consensus_mutants.py"
SERVERS = "tests/harness/test_server_simulator"
TEST_OF_CHECKER = {
    "dialogue": f"{CORE}::test_a_dialogue_catches_the_mutant",
    "in_simulator": f"{CORE}::test_the_simulator_catches_the_mutant",
    "in_replicas": f"{CORE}::test_differing_replicas_reveal_the_mutant",
    "lease_seed": f"{CORE}::test_a_stale_read_of_a_simulated_host_reveals_the_mutant",
    "expected_failure": f"{CORE}::test_the_simulator_of_whole_servers_catches_the_mutant",
    "failing_test": f"{CORE}::test_an_assertion_of_a_test_catches_the_mutant",
    "explorer_scenario": "tests/harness/test_explorer.py"
    "::test_the_explorer_finds_a_bug_that_needs_an_exact_order_of_events",
    "link_check": "tests/raft/transport/test_network_bad_links.py::test_planted_bugs_are_caught",
    "expected_sick_member": f"{SERVERS}_sick_members.py::test_a_planted_bug_is_found",
    "expected_release": f"{SERVERS}_releases.py::test_a_planted_bug_is_found",
    "expected_site": f"{SERVERS}_site.py::test_a_planted_bug_is_found",
    "expected_on_disk": f"{SERVERS}_on_disk.py::test_a_planted_bug_is_found",
    "expected_of_clients": f"{SERVERS}_two_clusters.py::test_a_planted_bug_is_found",
    "expected_of_links": f"{SERVERS}_random_links.py::test_a_planted_bug_is_found",
    "in_bursts": f"{SERVERS}_bursts.py::test_a_planted_bug_is_found",
}


def checkers_of(mutant):
    defaults = Mutant._field_defaults
    return [name for name in defaults if getattr(mutant, name) is not defaults[name]]


@pytest.mark.wide
def test_each_checker_of_each_planted_bug_has_a_marked_test_outside_soak(pytestconfig):
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", "mutant and not soak"]
    done = Program.run(
        [*command, *TEST_OF_CHECKER.values()],
        cwd=pytestconfig.rootpath,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    collected = set(done.stdout.splitlines())
    for mutant in MUTANTS:
        needed = {f"{TEST_OF_CHECKER[checker]}[{mutant.name}]" for checker in checkers_of(mutant)}
        assert needed, f"{mutant.name} names no checker"
        assert needed - collected == set()
