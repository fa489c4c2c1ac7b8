"""Bursts of clients' calls, which real members carry out in batches, are linearizable."""

import pytest

from harness.chaos.bursts import run_bursts
from harness.histories.linearizability import NotLinearizableError
from harness.mutants import MUTANTS


async def test_large_batches_are_linearizable_while_leaders_die(tmp_path):
    print(await run_bursts(tmp_path))


@pytest.mark.mutant
@pytest.mark.parametrize("name", [mutant.name for mutant in MUTANTS if mutant.in_bursts])
async def test_a_planted_bug_is_found(tmp_path, name):
    with pytest.raises(NotLinearizableError):
        await run_bursts(tmp_path, name)
