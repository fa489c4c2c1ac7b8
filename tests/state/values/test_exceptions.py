"""An exception of a command reaches the caller as its own class, with all that it holds."""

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

from harness.portraits import assert_same
from harness.typed_members import Members
from harness.value_classes import Point, RejectedError
from rafthttp import CommandError, StateMachine, command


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


@pytest.mark.parametrize("name", ERRORS)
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
