"""In each generated type, a value comes back exact and is converted once, or the start refuses."""

import pytest

from harness.state.forms.leaves import LEAVES
from harness.state.forms.nestings import NESTINGS
from harness.state.forms.oracle import judge
from harness.state.forms.programs import Sample, draw_samples

SEED = 1


@pytest.mark.slow
@pytest.mark.parametrize("sample", draw_samples(SEED, 24), ids=str)
def test_a_sample_is_exact_or_refused(sample):
    judge(sample)


@pytest.mark.wide
@pytest.mark.parametrize("nesting", NESTINGS)
def test_each_leaf_in_a_form_is_exact_or_refused(nesting):
    for leaf in LEAVES:
        judge(Sample(leaf, (nesting,)))


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2, 12))
def test_many_samples_are_exact_or_refused(seed):
    for sample in draw_samples(seed, 200):
        judge(sample)
