"""Plant bugs into the product, and check that the tests and simulators find them.

    make wide PART=mutants  # runs the slow tests with the marker `mutant`

A checker that does not find a planted bug proves nothing. Each mutant breaks one rule while it is
planted, and names everything that must detect it: seeds of a simulator, a scripted dialogue of
`tests/raft/core/testdata`, the explorer, or a test. Some bugs survive any number of random
histories (S1, S28), so each kind of checker is needed.
"""

from harness.mutants.catalogue import MUTANTS
from harness.mutants.mutant import Mutant, Patch, planted

__all__ = ["MUTANTS", "Mutant", "Patch", "planted"]
