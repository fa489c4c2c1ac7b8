"""An exception of a command reaches the caller as its own class, with all that it holds."""

import enum
import errno
import json
from dataclasses import dataclass
from decimal import Decimal
from http import HTTPStatus
from uuid import UUID

import pydantic
import pytest
from fastapi import HTTPException
from pydantic_core import PydanticCustomError

from harness.state.portraits import assert_same
from harness.state.typed_members import Members
from harness.state.value_classes import Point, RejectedError
from harness.suite.sizes import some_quick
from rafthttp import CommandError, ResultUnavailableError, StateMachine, command, query


def caught(make):
    """Return what a caller gets if a command raises what `make` returns or raises."""

    class Raising(StateMachine):
        points: list[Point]

        @command
        def fail(self) -> None:
            raise make()

    members = Members(Raising, Raising)
    try:
        members.call(Raising.fail)
    except Exception as error:  # noqa: BLE001 - the result
        return error
    pytest.fail("the call has raised nothing")


def made(make):
    try:
        return make()
    except Exception as error:  # noqa: BLE001 - the result
        return error


@dataclass
class OverdrawnError(Exception):
    amount: Decimal


class SlotError(Exception):
    __slots__ = ("code",)

    def __init__(self, code):
        self.code = code


class MissingError(FileNotFoundError):
    def __init__(self, path):
        super().__init__(errno.ENOENT, "gone", path)


class BatchError(ExceptionGroup):
    def __new__(cls, errors):
        return super().__new__(cls, "batch", errors)


def holding_itself():
    error = ValueError("a")
    error.me = error
    return error


ERRORS = {
    "details": lambda: RejectedError(Decimal("1.50"), detail={UUID(int=1): Point((1,))}),
    "dataclass": lambda: OverdrawnError(Decimal("0.10")),
    "slots": lambda: SlotError(UUID(int=1)),
    "tuple as key": lambda: {}[1, 2],
    "OSError": lambda: OSError(errno.EEXIST, "exists", "a", None, "b"),
    "OSError without number": lambda: OSError("text"),
    "subclass of OSError": lambda: MissingError("a"),
    "UnicodeDecodeError": lambda: b"\xff".decode(),
    "JSONDecodeError": lambda: json.loads("{"),
    "ImportError": lambda: ImportError("text", name="a", path="b"),
    "NameError": lambda: NameError("text", name="a"),
    "SyntaxError": lambda: SyntaxError("text", ("file", 1, 2, "line")),
    "group": lambda: ExceptionGroup("all", [KeyError(1), ExceptionGroup("some", [SlotError(1)])]),
    "subclass of a group": lambda: BatchError([KeyError(1)]),
    "itself": holding_itself,
}


@pytest.mark.parametrize("name", some_quick(ERRORS, every=4))
def test_an_exception_arrives_whole(name):
    found, expected = caught(ERRORS[name]), made(ERRORS[name])
    assert_same(found, expected)
    assert str(found) == str(expected)
    assert "raised on the copies of the state" in found.__notes__[-1]


def test_an_attribute_error_arrives_without_the_object_that_lacks_the_attribute():
    found = caught(lambda: object().size)
    assert (type(found), str(found)) == (AttributeError, "'object' object has no attribute 'size'")
    assert (found.name, found.obj) == ("size", None)


def test_an_http_exception_arrives_with_its_status_and_detail():
    detail = {"id": UUID(int=1)}
    found = caught(lambda: HTTPException(HTTPStatus.CONFLICT, detail, {"Retry-After": "1"}))
    assert type(found) is HTTPException
    assert (found.status_code, found.detail, found.headers) == (409, detail, {"Retry-After": "1"})


class Form(pydantic.BaseModel):
    age: pydantic.PositiveInt = 1
    price: Decimal = pydantic.Field(default=Decimal(1), le=Decimal("9.50"))
    name: str = ""
    code: str = ""

    @pydantic.field_validator("name")
    @classmethod
    def refuse_name(cls, name):
        raise ValueError(f"{name} is taken")

    @pydantic.field_validator("code")
    @classmethod
    def refuse_code(cls, code):
        raise PydanticCustomError("unknown_code", "{code} is unknown", {"code": code})


@pytest.mark.parametrize(
    "given", [{"age": 0, "price": Decimal(10)}, {"name": "ann"}, {"code": "x"}, {"age": Point(1)}]
)
def test_a_validation_error_of_pydantic_arrives_with_its_errors(given):
    found, expected = caught(lambda: Form(**given)), made(lambda: Form(**given))
    assert type(found) is pydantic.ValidationError
    assert_same(found.errors(include_url=False), expected.errors(include_url=False))
    assert found.title == "Form"


@pytest.mark.parametrize("reason", [{1}, object()])
def test_an_exception_with_a_value_that_cannot_be_kept_names_its_class(reason):
    found = caught(lambda: RejectedError(reason, detail=object()))
    assert type(found) is CommandError
    assert "RejectedError" in str(found)


def test_an_exception_whose_class_cannot_be_found_is_a_command_error():
    class LocalError(Exception):
        pass

    found = caught(lambda: LocalError(Decimal("1.50")))
    assert type(found) is CommandError
    assert str(found).endswith("LocalError: 1.50")


class Code(enum.Enum):
    TAKEN = (1, "taken")


@pytest.mark.parametrize("member", [Code.TAKEN, HTTPStatus.CONFLICT])
def test_an_exception_keeps_an_enum_that_no_annotation_names(member):
    found = caught(lambda: SlotError(member))
    assert type(found) is SlotError
    assert found.code is member


def test_an_enum_that_the_caller_cannot_find_arrives_as_its_value_or_is_named():
    number, other = enum.IntEnum("Number", "ONE"), enum.Enum("Other", "ONE")
    assert_same(caught(lambda: SlotError(number.ONE)).code, 1)
    found = caught(lambda: SlotError(other.ONE))
    assert type(found) is CommandError
    assert "Other.ONE is not imported" in str(found)


def test_an_error_of_decimal_arrives_as_its_own_class():
    found, expected = caught(lambda: Decimal("x")), made(lambda: Decimal("x"))
    assert (type(found), found.args) == (type(expected), expected.args)


def test_a_lazy_message_of_django_arrives_as_text():
    promise = type("Promise", (), {"__module__": "django.utils.functional"})
    lazy = type("Lazy", (promise,), {"__str__": lambda _: "taken"})
    assert_same(caught(lambda: SlotError(lazy())).code, "taken")


def test_a_command_error_names_the_value_that_could_not_be_kept():
    assert "because a value of type range cannot be" in str(caught(lambda: SlotError(range(1))))


def test_a_query_whose_result_cannot_be_sent_does_not_claim_to_be_applied():
    class Asking(StateMachine):
        @query
        def ask(self):
            return object()

    with pytest.raises(ResultUnavailableError, match=r"^the query's result of type object cannot"):
        Members(Asking).call(Asking.ask)
