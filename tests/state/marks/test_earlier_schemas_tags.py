"""Until a `Was` on its tag is active, a discriminated union finds a class by the earlier tag."""

from typing import Annotated, Literal

import pytest
from pydantic import BaseModel, Field, TypeAdapter, create_model

from harness.state.typed_members import Members
from rafthttp import StateMachine, Was, command, query

pytestmark = [pytest.mark.slow, pytest.mark.varying]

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

        @query
        def parse(self, kind: str) -> str:
            return TypeAdapter(source).validate_python({"kind": kind}).kind

    return Desk


def mixed(first, second):
    """Return members of which the first has the new release. They must answer alike."""
    members = Members(first)
    members.members.insert(0, members.first.restarted(second))
    return members


@pytest.mark.parametrize(
    "options", [{}, {"alias": "type"}, {"union": shared}], ids=["flat", "alias", "shared"]
)
def test_a_command_takes_only_the_earlier_tag(options):
    second = desk(Email, 2, **options)
    members = mixed(desk(Literal["mail"], 1, **options), second)

    assert members.call(second.add, "mail") == '{"origin":{"kind":"mail"}}'
    assert members.call(second.add, "phone") == '{"origin":{"kind":"phone"}}'
    del members.members[1]  # the texts of pydantic's errors may differ
    with pytest.raises(Exception, match="union_tag_invalid"):
        members.call(second.add, "email")
    members.activate()
    assert members.call(second.add, "email") == '{"origin":{"kind":"email"}}'


def test_a_union_inside_of_another_takes_the_earlier_tag():
    second = desk(Email, 2, nested)
    members = mixed(desk(Literal["mail"], 1, nested), second)

    for kind in ("mail", "phone", "visit"):
        assert members.call(second.add, kind) == f'{{"origin":{{"kind":"{kind}"}}}}'


def test_a_query_takes_both_tags():
    second = desk(Email, 2)
    members = mixed(desk(Literal["mail"], 1), second)

    assert [members.call(second.parse, kind) for kind in ("mail", "email")] == ["mail", "email"]


def test_a_union_whose_tag_was_no_literal_tries_each_class():
    tag = Annotated[Literal["email"], Was(int, convert=lambda _: "email")]
    first = desk(int, 1, lambda mail, phone: mail | phone)
    second = desk(tag, 2)
    members = mixed(first, second)

    assert members.call(second.add, "7") == '{"origin":{"kind":7}}'
