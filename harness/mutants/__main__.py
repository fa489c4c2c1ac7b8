"""Plant every mutant in turn, and print the mutation score: `python -m harness.mutants DIALOGUES`.

Exit code 0 means that everything that must detect a mutant did.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from harness.mutants import MUTANTS, Mutant
from harness.mutants.detection import (
    SEEDS_MAX,
    caught_by_dialogue,
    caught_by_explorer,
    caught_by_hosts,
    caught_by_link_check,
    caught_by_releases,
    caught_by_replicas,
    caught_by_servers,
    caught_by_sick_members,
    caught_by_simulator,
    caught_by_site,
    caught_by_test,
    caught_by_two_clusters,
    caught_on_disk,
)


def main() -> int:
    """Check all mutants; return the exit code."""
    parser = argparse.ArgumentParser(description="plant bugs in the core; each must be detected")
    parser.add_argument("dialogues", type=Path, help="the directory with the scripted dialogues")
    parser.add_argument("--seeds", type=int, default=SEEDS_MAX, help="seeds tried for each mutant")
    options = parser.parse_args()
    caught = 0
    for mutant in MUTANTS:
        detected = _detect(mutant, options.dialogues, options.seeds)
        is_caught = all(by is not None for by in detected.values())
        caught += is_caught
        results = "; ".join(f"{name}: {(by or 'NOTHING')[:60]}" for name, by in detected.items())
        sys.stdout.write(f"{'caught' if is_caught else 'MISSED'} {mutant.name:32} {results}\n")
        sys.stdout.flush()
    score = 100 * caught // len(MUTANTS)
    sys.stdout.write(f"\nmutation score: {caught} of {len(MUTANTS)} = {score} %\n")
    return 0 if caught == len(MUTANTS) else 1


def _detect(mutant: Mutant, dialogues: Path, seeds: int) -> dict[str, str | None]:
    """Return what each checker found, or None if it missed the bug."""
    by: dict[str, str | None] = {}
    if mutant.dialogue is not None:
        text = (dialogues / f"{mutant.dialogue}.txt").read_text()
        by["dialogue"] = mutant.dialogue if caught_by_dialogue(mutant, text) else None
    if mutant.in_simulator:
        found = caught_by_simulator(mutant, range(seeds))
        by["simulator"] = None if found is None else f"seed {found.seed}: {found.text}"
    if mutant.lease_seed is not None:
        found = caught_by_hosts(mutant)
        by["hosts"] = None if found is None else f"seed {found.seed}: {found.text}"
    if mutant.in_replicas:
        by["replicas"] = caught_by_replicas(mutant)
    if mutant.explorer_scenario is not None:
        by["explorer"] = caught_by_explorer(mutant)
    if mutant.link_check is not None:
        by["link"] = caught_by_link_check(mutant)
    if mutant.expected_failure is not None:
        failure = caught_by_servers(mutant)
        by["servers"] = None if failure is None else f"seed {failure.seed}: {failure.text}"
    if mutant.expected_release is not None:
        failure = caught_by_releases(mutant)
        by["releases"] = None if failure is None else f"seed {failure.seed}: {failure.text}"
    if mutant.expected_sick_member is not None:
        failure = caught_by_sick_members(mutant)
        by["sick members"] = None if failure is None else f"seed {failure.seed}: {failure.text}"
    if mutant.expected_site is not None:
        failure = caught_by_site(mutant)
        by["site"] = None if failure is None else f"seed {failure.seed}: {failure.text}"
    if mutant.expected_on_disk is not None:
        failure = caught_on_disk(mutant)
        by["on disk"] = None if failure is None else f"seed {failure.seed}: {failure.text}"
    if mutant.expected_of_clients is not None:
        failure = caught_by_two_clusters(mutant)
        by["two clusters"] = None if failure is None else f"seed {failure.seed}: {failure.text}"
    if mutant.failing_test is not None:
        by["test"] = caught_by_test(mutant)
    return by


if __name__ == "__main__":
    sys.exit(main())
