"""Django's `ValidationError`, which holds further exceptions and itself, reaches the caller."""

from decimal import Decimal

import pytest
from django.core.exceptions import ValidationError

from harness.state.portraits import assert_same
from harness.state.typed_members import Members
from rafthttp import StateMachine, command


def refusal(form):
    one = ValidationError("%(price)s is too much", "price", {"price": Decimal("9.50")})
    if form == "one":
        return one
    return ValidationError([one, "no"] if form == "list" else {"price": [one], "name": "no"})


class Shop(StateMachine):
    @command
    def refuse(self, form: str) -> None:
        raise refusal(form)


@pytest.mark.parametrize("form", ["one", "list", "dict"])
def test_a_validation_error_of_django_arrives_whole(form):
    with pytest.raises(ValidationError) as raised:
        Members(Shop, Shop).call(Shop.refuse, form)
    assert_same(raised.value, refusal(form))
    assert "9.50 is too much" in raised.value.messages
