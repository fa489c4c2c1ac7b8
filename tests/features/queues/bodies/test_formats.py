"""What operators see of the bodies of tasks, of Django's tasks and of Channels."""

import json
import pickle
import random
from collections import OrderedDict, deque
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple
from urllib.parse import quote_plus
from uuid import UUID

import msgpack
import pytest
from pydantic import BaseModel, PostgresDsn, Secret, SecretBytes, SecretStr

from rafthttp.features.queues.arguments import TaskSignature, build_command_put, write_body
from rafthttp.features.queues.bodies.formats import describe_message
from rafthttp.features.queues.records import Peeked

HIDDEN = "zq7-xv9k-wj4"


class Phrase(SecretStr): ...


class Salary(Secret[int]): ...


class Account(BaseModel, extra="allow"):
    user: str
    phrase: Phrase
    salary: Salary


class Login(NamedTuple):
    user: str
    password: str


class Color(Enum):
    RED = "red"


@dataclass
class Box:
    v: Any


def describe(body, error="", length=None, queue="task/mail"):
    return describe_message(queue, Peeked(1, "dead", 0, 1, 0, 0, error, len(body), body[:length]))


DSN = PostgresDsn(f"postgres://ada:{HIDDEN}@db/a")  # its class depends on pydantic's version


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (SecretStr(HIDDEN), "***"),
        (SecretBytes(HIDDEN.encode()), "***"),
        (Secret[dict]({"a": [HIDDEN]}), "***"),
        ({SecretStr(HIDDEN): 1}, "{***: 1}"),
        (deque([(1, Box([SecretStr(HIDDEN)]))]), "deque[(1, Box(v=[***]))]"),
        (OrderedDict(apiKey=HIDDEN, author="ada"), "OrderedDict{'apiKey': ***, 'author': 'ada'}"),
        (frozendict(apiKey=HIDDEN, author="ada"), "frozendict{'apiKey': ***, 'author': 'ada'}"),
        (Login("ada", HIDDEN), "Login(user='ada', password=***)"),
        (DSN, f"{type(DSN).__name__}('postgres://ada:***@db/a')"),
        ([(b"authorization", f"Bearer {HIDDEN}".encode())], "[(b'authorization', ***)]"),
        ({"Authorization": f"Token {HIDDEN}"}, "{'Authorization': ***}"),
        ({"Cookie": f"a=b; sid={HIDDEN}"}, "{'Cookie': ***}"),
        (["psql", "--password", HIDDEN], "['psql', '--password', ***]"),
        (
            Account(user="ada", phrase=Phrase(HIDDEN), salary=Salary(7), token=HIDDEN),
            "Account(user='ada', phrase=***, salary=***, extra={'token': ***})",
        ),
    ],
)
def test_a_secret_is_masked_also_in_the_error_and_wherever_the_body_is_cut(value, shown):
    body = write_body([value], {})
    error = f"OSError: {HIDDEN} is wrong"
    assert describe(body, error) == ("mail", f"({shown})", "OSError: *** is wrong")
    for length in range(len(body)):
        assert HIDDEN[:2] not in str(describe(body, error, length))


def test_a_part_of_a_secret_is_masked_in_the_error():
    body = write_body([SecretStr("https://Hooks4711.test/T0/Zq81kLm0?v=1")], {})
    error = describe(body, "OSError: hooks4711.test refuses /T0/Zq81kLm0").error
    assert error == "OSError: ***.test refuses /T0/***"


@pytest.mark.parametrize("name", ["stripe_api_key_live", "access_token_v2", "token_b64"])
def test_the_word_that_names_a_secret_may_stand_anywhere(name):
    assert describe(write_body([], {name: HIDDEN, "max_tokens": 5})).arguments == (
        f"({name}=***, max_tokens=5)"
    )


def test_other_values_are_readable():
    moment = datetime(2020, 1, 2, tzinfo=UTC)
    values = [Decimal("1.5"), UUID(int=1), moment, Color.RED, b"\xff", 1 << 70, "\udc80"]
    assert describe(write_body(values, {"token": None, "token_count": 3})).arguments == (
        f"(Decimal('1.5'), UUID('{UUID(int=1)}'), {moment}, Color('red'), b'\\xff', {1 << 70},"
        " '\\udc80', token=None, token_count=3)"
    )


def test_a_declared_task_has_the_names_of_its_arguments_and_a_command_has_none():
    def mail(login: Login, token: str): ...

    signature = TaskSignature("mail", mail)
    login = Login("ada", HIDDEN)
    body = signature.write([login, "other"], {})
    assert describe(body).arguments == "(login=Login(user='ada', password=***), token=***)"
    put = build_command_put(
        signature.method.table, "mail", [login], {"token": "t"}, 0, None, 0, None
    )
    assert describe(put.body).arguments == "(Login(***, ***), token=***)"


def test_a_shared_object_is_masked_everywhere_if_one_place_is_secret():
    private = [1]
    public = [2]
    values = [Box([]), deque(), private, Secret[list](private), public, public, private]
    shown = describe(write_body(values, {})).arguments
    assert shown == "(Box(v=[]), deque[], ***, ***, [2], [2], ***)"


def test_cycles_and_endless_repetitions_are_shortened():
    cycle = [1]
    cycle.append(cycle)
    assert describe(write_body([cycle], {})).arguments == "([1, …])"
    deep = SecretStr(HIDDEN)
    for _ in range(49):
        deep = ([deep],)
    assert describe(write_body([deep], {}), HIDDEN).error == "***"
    wide = []
    for _ in range(90):
        wide = [wide] * 20
    assert len(describe(write_body([wide], {})).arguments) < 4000


@pytest.mark.slow
@pytest.mark.parametrize("filler", [[0], "a", "://a:", "key=(", "key='a", "a=", "..."], ids=str)
def test_a_secret_behind_a_huge_argument_is_masked_in_the_error(filler):
    body = write_body([filler * 200_000, SecretStr(HIDDEN)], {})
    described = describe(body, f"OSError: {HIDDEN} is wrong")
    assert described.error == "OSError: *** is wrong"
    assert len(described.arguments) < 1000


@pytest.mark.parametrize("spell", [str, repr, ascii, json.dumps, quote_plus, str.encode])
def test_an_error_may_spell_a_secret_differently(spell):
    secret = "zq ä'\"\\\n/xv"
    error = describe(write_body([SecretStr(secret)], {}), f"OSError: {spell(secret)}").error
    assert error.removeprefix("OSError: ").strip("b'\"") == "***"


def test_an_error_may_have_only_the_ends_of_a_secret():
    body = write_body([SecretStr(HIDDEN)], {})
    assert describe(body, f"got {HIDDEN[:5]}...{HIDDEN[-4:]}!").error == "got ***...***!"
    assert describe(body, "x" * 195 + HIDDEN[:5]).error == "x" * 195 + "***"


@pytest.mark.parametrize(
    "shown",
    [
        "redis://:***@cache:6379/0",
        "amqp://a@b.example:***@host",
        "https://host:8443/a?user=a@b&access_token=***&page=2",
        "host=db password=*** user=ada",
        'sent {"client_secret": "***", "id": 1}',
        "header Authorization: Basic *** is wrong",
        "Login(password='***', user='ada')",
        "['psql', '--password', '***']",
    ],
)
def test_a_text_marks_its_own_secrets(shown):
    text = shown.replace("***", HIDDEN)
    assert describe(write_body([text], {})).arguments == f"({shown!r})"
    assert describe(b"", f"BadToken: {text}").error == f"BadToken: {shown}"


DJANGO = {"task": "shop.mail", "args": [7], "kwargs": {"password": HIDDEN}, "id": "a" * 200}
CHANNELS = {"type": "mail.send", "to": {"token": HIDDEN}}


@pytest.mark.parametrize(
    ("body", "task", "shown"),
    [
        (json.dumps(DJANGO).encode(), "shop.mail", "(7, password=***)"),
        (msgpack.packb(CHANNELS), "mail.send", "{'type': 'mail.send', 'to': {'token': ***}}"),
        (pickle.dumps(SecretStr(HIDDEN)), None, "<pickle, not decoded>"),
        (f"ftp://ada:{HIDDEN}@host".encode(), None, "ftp://ada:***@host"),
    ],
    ids=["django", "channels", "pickle", "text"],
)
def test_other_bodies_are_recognized_in_a_queue_of_any_name(body, task, shown):
    error = f"OSError: {HIDDEN} is wrong"
    assert describe(body, error, 200, "any") == (task, shown, "OSError: *** is wrong")
    for length in range(len(body)):
        assert HIDDEN[:2] not in str(describe(body, error, length, "any"))


@pytest.mark.parametrize("seed", range(4))
def test_a_damaged_body_gets_a_short_description(seed):
    generator = random.Random(seed)
    head = {"headers": {"task": "a", "argsrepr": "(1,)"}, "content-type": "application/json"}
    bodies = [
        write_body([Login("a", "b"), OrderedDict(a=UUID(int=1)), Box([[]] * 2)], {"a": Color.RED}),
        json.dumps(DJANGO | {"id": ""}).encode(),
        json.dumps(head).encode() + b"\n[[1], {}, {}]",
        msgpack.packb(CHANNELS),
    ]
    for body in [*bodies * 50, b"[" * 5000, b"\x94" * 5000, b"\x81" * 5000, b"\x81\x01" * 5000]:
        damaged = bytearray(body)
        for _ in range(generator.randint(1, 3)):
            byte = generator.choice([generator.choice(body), generator.randrange(256)])
            damaged[generator.randrange(len(body))] = byte
        assert 0 < len(describe(bytes(damaged), "OSError: no").arguments) < 1000
