"""Until a `Was` on its tag is active, a discriminated union finds a class by the earlier tag."""

from typing import Annotated, Literal

import pytest
from pydantic import BaseModel, Field, create_model

from harness.state.typed_members import Members
from rafthttp import StateMachine, Was, command
from rafthttp.state.builtin.versions import AGES_SINCE

pytestmark = pytest.mark.slow

Email = Annotated[
    Literal["email"], Was(Literal["mail"], convert=lambda _: "email", back=lambda _: "mail")
]


def flat(mail, phone):
    return Annotated[mail | phone, Field(discriminator="kind")]


def nested(mail, phone):
    visit = create_model("Visit", kind=(Literal["visit"], ...))
    return Annotated[flat(mail, phone) | visit, Field(discriminator="kind")]


def shared(mail, phone):
    """Name each class twice, so that the schema refers to its definitions."""
    return flat(mail, phone) | tuple[mail, phone]


def desk(tag, number, union=flat, alias=None):
    mail = create_model("Mail", kind=(tag, Field(alias=alias)))
    phone = create_model("Phone", kind=(Literal["phone"], Field(alias=alias)))
    source = union(mail, phone)

    class Ticket(BaseModel):
        origin: source

    class Desk(StateMachine):
        version = number
        tickets: list[Ticket]

        @command
        def add(self, kind: str) -> str:
            self.tickets.append(Ticket(origin={alias or "kind": kind}))
            return self.tickets[-1].model_dump_json()

    return Desk


def mixed(first, second):
    """Return members of raft-http 0.12, of which the second has the new release."""
    members = Members(first, library_version=AGES_SINCE - 1)
    members.members.append(members.first.restarted(second))
    return members


def add(members, kind):
    """Let the first member call. All must answer alike."""
    return members.call(type(members.first.state).add, kind)


@pytest.mark.parametrize(
    "options", [{}, {"alias": "type"}, {"union": shared}], ids=["flat", "alias", "shared"]
)
def test_a_command_takes_only_the_earlier_tag(options):
    second = desk(Email, 2, **options)
    members = mixed(desk(Literal["mail"], 1, **options), second)

    assert add(members, "mail") == '{"origin":{"kind":"mail"}}'
    assert add(members, "phone") == '{"origin":{"kind":"phone"}}'
    old = members.members.pop(0)  # the texts of pydantic's errors may differ
    with pytest.raises(Exception, match="union_tag_invalid"):
        members.call_on(old, type(old.state).add, "email")
    members.activate_as_earlier()
    assert add(members, "email") == '{"origin":{"kind":"email"}}'


def test_a_union_inside_of_another_takes_the_earlier_tag():
    second = desk(Email, 2, nested)
    members = mixed(desk(Literal["mail"], 1, nested), second)

    for kind in ("mail", "phone", "visit"):
        assert add(members, kind) == f'{{"origin":{{"kind":"{kind}"}}}}'


def test_a_union_whose_tag_was_no_literal_tries_each_class():
    tag = Annotated[Literal["email"], Was(int, convert=lambda _: "email")]
    first = desk(int, 1, lambda mail, phone: mail | phone)
    second = desk(tag, 2)
    members = mixed(first, second)

    assert add(members, "7") == '{"origin":{"kind":7}}'
