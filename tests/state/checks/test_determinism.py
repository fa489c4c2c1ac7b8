"""A command is refused if it names a clock or a random source, itself or through other code.

Each case is the body of a command. Two real copies run it, and show whether it is right.
"""

import importlib
import random
import sys
import textwrap
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from django.utils import timezone

from rafthttp.legacy.imitation.patches import hold_patches, release_patches
from rafthttp.legacy.imitation.pydantic_switches import _extend_pydantic
from rafthttp.raft.types import Log, LogType
from rafthttp.state.checks.determinism.sources import advice_for
from rafthttp.state.checks.start import find_mistakes
from rafthttp.testing.typed_replicas import Copy

pytestmark = pytest.mark.slow

HELPERS = """
from uuid import uuid4

def new_id():
    return uuid4().hex
"""

HEAD = """
import dataclasses, functools, json, logging, os, random, secrets, time, uuid
from contextlib import contextmanager
from datetime import UTC, date, datetime, timedelta
from typing import Annotated, ClassVar, NamedTuple, TypedDict
from uuid import UUID, uuid4

import attrs, msgspec, pydantic, structlog
from django.utils import timezone

import flow_helpers
from rafthttp import StateMachine, command

log = logging.getLogger("shop")
events = structlog.get_logger()
DICE = random.Random()

class Draft(pydantic.BaseModel):
    name: str
    at: datetime | None = None

class Student(pydantic.BaseModel):
    id: UUID = pydantic.Field(default_factory=uuid4)
    name: str

class Aliased(pydantic.BaseModel):
    id: UUID = pydantic.Field(default_factory=uuid4, validation_alias="key")

class Invite(pydantic.BaseModel):
    code: str

    @pydantic.field_validator("code")
    @classmethod
    def fill(cls, code):
        return code or secrets.token_hex()

class Salted(pydantic.BaseModel):
    code: Annotated[str, pydantic.AfterValidator(lambda code: code + secrets.token_hex())]

class Private(pydantic.BaseModel):
    _id: UUID = pydantic.PrivateAttr(default_factory=uuid4)

class Named(Student):
    def __init__(self, name, **fields):
        super().__init__(name=name.title(), **fields)

class Team(pydantic.BaseModel):
    captain: Student = pydantic.Field(default_factory=lambda: Student(name="ann"))

@pydantic.dataclasses.dataclass
class Checked:
    at: datetime = pydantic.Field(default_factory=functools.partial(datetime.now, UTC))

@dataclasses.dataclass
class Ticket:
    name: str
    at: float = dataclasses.field(default_factory=time.time)

    def touch(self):
        self.at = time.time()

    def rename(self, name):
        log.info("renamed at %s", time.time())
        self.name = name

    @property
    def age(self):
        return time.time() - self.at

    @classmethod
    def open(cls, name):
        return cls(name)

    @classmethod
    def open_at(cls, name, at):
        return cls(name, at)

    def split(self):
        return type(self)(self.name)

@dataclasses.dataclass
class Late:
    id: str | None = None

    def __post_init__(self):
        if self.id is None:
            self.id = uuid4().hex

@attrs.define
class Note:
    name: str
    id: UUID = attrs.field(factory=uuid4)

class Event(msgspec.Struct):
    name: str
    at: datetime = msgspec.field(default_factory=datetime.now)

class Pair(NamedTuple):
    name: str
    at: float

class Row(TypedDict):
    at: float

class Clock:
    def now(self):
        return self._read()

    def _read(self):
        return datetime.now(UTC)

    def epoch(self):
        return datetime.min

CLOCK = Clock()

@dataclasses.dataclass(frozen=True)
class Frozen:
    id: str = ""

    def __post_init__(self):
        object.__setattr__(self, "id", uuid4().hex)

def check_deadline(deadline):
    if datetime.now(UTC) < deadline:
        raise ValueError("too early")

@contextmanager
def measured():
    began = time.perf_counter()
    yield
    log.info("%f s", time.perf_counter() - began)

def time_or_now(at=None):
    return at or datetime.now(UTC)

def read(clock=time.time_ns):
    return clock()

def draw(generator):
    return generator.random()

def codes():
    while True:
        yield secrets.token_hex()

def stamp_in(shop):
    shop.stamp()

def stamped(method):
    @functools.wraps(method)
    def wrapper(self):
        self.stamp()
        return method(self)
    return wrapper

@functools.singledispatch
def show(value):
    return ""

@show.register
def _(value: str):
    return f"{value} {time.time()}"

def logged(method):
    @functools.wraps(method)
    def wrapper(self):
        began = time.perf_counter()
        method(self)
        log.info("%f s", time.perf_counter() - began)
    return wrapper

@dataclasses.dataclass
class StampedError(Exception):
    at: float = dataclasses.field(default_factory=time.time)

FORMATS = {"plain": [str], "stamped": [lambda name: f"{name} {time.time()}"]}

def same(value):
    return value

def is_odd():
    if random.random() < 0.5:
        return True
    return False

class Base(StateMachine):
    texts: list[str]
    by_name: dict[str, str]
    text: str = ""
    age: int = 0
    numbers: list[float]
    deck: list[int]
    tickets: dict[str, Ticket]
    objects: list[
        Student | Aliased | Team | Checked | Ticket | Late | Note | Event | Pair | Row | Draft
    ]
    logger: ClassVar = log

    @command
    def prepare(self) -> None:
        self.tickets["a"] = Ticket("a", 0.0)
        self.deck = list(range(30))

    def keep(self, value):
        self.texts.append(str(value))

    def is_taken(self, name):
        if name in self.tickets:
            return True
        return False

    def stamp(self):
        self.text = str(time.time_ns())

    @stamped
    def audit(self):
        pass

    @logged
    def grow(self):
        self.age += 1

    def get(self):
        return time.time()

    def today(self):
        return self.entry.time.date()
"""

CLASS = """
class Shop{number}(Base):
    @command
    def run(
        self, name: str, id: UUID, draft: Draft, student: Student, data: dict[str, str],
        nothing: str | None = None,
    ) -> str | None:
{body}
"""

VARYING = [
    "uuid4()",
    "uuid.uuid1().hex[:8]",
    "datetime.now(UTC).isoformat()",
    "datetime.today() + timedelta(days=1)",
    "timezone.now()",
    "time.time()",
    "int(time.monotonic() * 1e9)",
    "time.clock_gettime_ns(time.CLOCK_REALTIME)",
    "random.random()",
    "random.gauss(0, 1)",
    "random.sample(self.deck, 20)",
    "random.Random().getrandbits(64)",
    "random.Random(time.time_ns()).random()",
    "DICE.random()",
    "secrets.token_hex()",
    "os.urandom(8).hex()",
    "flow_helpers.new_id()",
    "time_or_now()",
    "time_or_now(draft.at)",
    "nothing or uuid4()",
    "Clock().now()",
    "CLOCK.now()",
    "Frozen().id",
    "self.tickets['a'].age",
    "Student(name=name).id",
    "''.join(random.choice('abc') for _ in range(30))",
    "uuid.uuid8()",
    "read()",
    "show(name)",
    "draw(DICE)",
    "draw(random)",
    "next(codes())",
    "next(iter(uuid4, None))",
    "FORMATS['stamped'][0](name)",
    "Invite(code='').code",
    "Salted(code=name).code",
    "Private()._id",
    "[time for time in 'ab'] + [time.time()]",
]
CONSTANT = [
    "self.entry.time",
    "self.entry.random.random()",
    "UUID(int=self.entry.random.getrandbits(128), version=4)",
    "uuid.uuid5(id, name)",
    "uuid.uuid8(1, 2, 3)",
    "random.Random(name).random()",
    "draw(self.entry.random)",
    "student.id",
    "time.strftime('%Y', time.gmtime(0))",
    "datetime.fromisoformat('2020-01-01') + timedelta(days=1)",
    "CLOCK.epoch()",
    "isinstance(student, Student | Ticket)",
    "type(student) is Student",
    "secrets.compare_digest(name, 'ann')",
]

WRONG = [
    "self.objects.append(Student(name=name))",
    "self.objects.append(Student(**draft.model_dump()))",
    "self.objects.append(Student.model_validate({'name': name}))",
    "self.objects += [Student(name=one) for one in (name, 'bob')]",
    "self.objects.append(Aliased())",
    "self.keep(Named(name).id)",
    "self.objects.append(Team())",
    "self.objects.append(Checked())",
    "self.objects.append(Ticket(name))",
    "self.objects.append(Ticket.open(name))",
    "self.objects.append(Late())",
    "self.objects.append(Note(name))",
    "self.objects.append(Event(name))",
    "self.objects.append(Pair(name, time.time()))",
    "self.objects.append(Row(at=time.time()))",
    "self.objects.append(draft.model_copy(update={'at': datetime.now()}))",
    "self.objects.append(draft)\ndraft.at = datetime.now()",
    "draft.at = draft.at or datetime.now()\nself.objects.append(draft)",
    "self.tickets['a'] = dataclasses.replace(self.tickets['a'], at=time.time())",
    "self.tickets['a'].touch()",
    "ticket = self.tickets.get('a')\nif ticket is not None:\n    ticket.at = time.time()",
    "next(one for one in self.tickets.values() if one.name == 'a').touch()",
    "if name not in self.tickets:\n    self.tickets[name] = Ticket(name)",
    "if self.tickets.get(name) is None:\n    self.stamp()",
    "super().stamp()",
    "if self.is_taken(name):\n    raise ValueError(name)\nself.stamp()",
    "from uuid import uuid4 as make\nself.keep(make())",
    "random.shuffle(self.deck)",
    "began = time.perf_counter_ns()\nself.numbers.append(time.time() - began)",
    "for _ in range(60):\n    if random.random() < 0.5:\n        continue\n    self.keep(_)",
    "for _ in range(60):\n    self.text += 'a' if is_odd() else 'b'",
    "match name:\n    case 'ann':\n        self.stamp()",
    "row = {'at': str(time.time())}\nself.by_name.update(row)\nrow.clear()",
    "row = {'at': time.time()}\nself.keep(row.pop('at'))",
    "fields = student.model_dump()\nfields.pop('id')\nself.objects.append(Student(**fields))",
    "self.objects.append(Student(**draft.model_dump(exclude_unset=True)))",
    "self.objects.append(Student(**data))",
    "self.objects.append(Student.model_validate_json(json.dumps(data)))",
    "self.objects.append(self.tickets['a'].split())",
    "self.objects += map(Ticket, [name])",
    "student = draft\nself.objects.append(Student(**student.model_dump()))",
    "clock = time.time\nself.keep(clock())",
    "clock = Clock()\nself.keep(clock.now())",
    "self.deck.sort(key=lambda _: random.random())",
    "stamp_in(self)",
    "self.audit()",
    "began = time.perf_counter()\nlog.info('%s', began)\nself.keep(began)",
    "began = time.perf_counter\nself.keep(began())",
    "self.text = began = str(time.perf_counter())",
    "log.info('%s', now := time.time())\nself.keep(now)",
]
RIGHT = [
    "self.objects.append(student)",
    "self.objects.append(Student(id=id, name=name))",
    "self.objects.append(Student(id=id, **data))",
    "self.objects.append(Student(**student.model_dump()))",
    "self.objects.append(Student(**{**data, 'id': id}))",
    "self.objects.append(Student.model_validate(data | {'id': id}))",
    "self.objects.append(Aliased(key=id))",
    "self.keep(Named(name, id=id).id)",
    "self.objects.append(Team(captain=student))",
    "self.objects.append(Ticket(name, self.entry.time.timestamp()))",
    "self.objects.append(Ticket.open_at(name, 0.0))",
    "self.objects.append(Note(name, id))",
    "self.objects.append(Event(name, self.entry.time))",
    "self.tickets['a'].rename(name)",
    "log.info('%s', Event(name))\nself.keep(name)",
    "self.logger.info('%s', time.time())",
    "logging.getLogger('shop').info('%s', uuid4())",
    "began = time.perf_counter()\nself.keep(name)\nlog.info('%s', time.perf_counter() - began)",
    "self.grow()",
    "try:\n    self.keep(name)\nexcept StampedError:\n    pass",
    "self.objects.append(Student(**student.model_dump(mode='json')))",
    "with measured():\n    self.keep(name)",
    "self.entry.random.shuffle(self.deck)",
    "time = self.entry\nself.keep(time.time)",
    "ticket: Ticket = self.tickets['a']\nself.keep(ticket.name)",
    "match student:\n    case Student(name=found):\n        self.keep(found)",
    "same(self)\nself.keep(self.by_name.get(name))",
]
SELDOM_DIFFERENT = [
    "if 'name' not in data:\n    data['name'] = uuid4().hex\nself.keep(data['name'])",
    "assert time.time() > 0\nself.keep(name)",
    "self.keep(date.today())",
    "check_deadline(self.entry.time)",
    "self.keep(timezone.localdate())",
    "if datetime.now(UTC) < self.entry.time:\n    raise ValueError('too early')",
    "if time.time() < 0:\n    return None\nself.keep(name)",
    "if time.time() < 0:\n    return 'early'\nreturn 'late'",
    "self.deck = [card for card in self.deck if card < time.time()]",
]


@pytest.fixture(scope="module", autouse=True)
def django_clock():
    """Give Django's clock its settings, without configuring Django for this process."""
    with pytest.MonkeyPatch.context() as patch:
        settings = SimpleNamespace(USE_TZ=True, TIME_ZONE="UTC", USE_DEPRECATED_PYTZ=False)
        patch.setattr(timezone, "settings", settings)
        yield
    timezone.get_default_timezone.cache_clear()


@pytest.fixture
def judge(tmp_path, monkeypatch, caplog):
    """Return a function that gives the bodies that differ, and those that are named."""

    def run(bodies):
        classes = [
            CLASS.format(number=number, body=textwrap.indent(body, " " * 8))
            for number, body in enumerate(bodies)
        ]
        (tmp_path / "flow_helpers.py").write_text(HELPERS)
        (tmp_path / "flow_shop.py").write_text(HEAD + "".join(classes))
        monkeypatch.syspath_prepend(tmp_path)
        shop = importlib.import_module("flow_shop")
        machines = [getattr(shop, f"Shop{number}") for number in range(len(bodies))]
        differing = [body for body, one in zip(bodies, machines, strict=True) if differs(shop, one)]
        with caplog.at_level("DEBUG", "rafthttp.node"):
            lines = [line for machine in machines for line in find_mistakes(machine)]
        text = "\n".join(line for line in lines if " differs from " in line)
        assert "cannot" not in caplog.text
        assert not [line for line in lines if "cannot be checked" in line]
        assert "prepare" not in text
        return differing, [body for at, body in enumerate(bodies) if f" Shop{at}.run() " in text]

    state = random.getstate()
    yield run
    random.setstate(state)
    for name in ("flow_shop", "flow_helpers"):
        sys.modules.pop(name, None)


def differs(shop, machine):
    first, second = Copy(machine), Copy(machine)
    student = shop.Student(name="ann")
    arguments = ("ann", student.id, shop.Draft(name="ann"), student, {"name": "ann"})
    for index, (function, given) in enumerate([(machine.prepare, ()), (machine.run, arguments)], 1):
        _, data = first.fsm.encode(function, given, {})
        entry = Log(index, 1, LogType.COMMAND, data, appended_at_ns=10**18)
        results = [first.apply(entry), second.apply(entry)]
        assert not isinstance(results[0].value, Exception), machine
    return results[0] != results[1] or first.checksums() != second.checksums()


@pytest.mark.wide
def test_exactly_the_values_that_vary_are_named(judge):
    varying = [f"self.keep({value})" for value in VARYING]
    constant = [f"self.keep({value})" for value in CONSTANT]
    assert judge(varying + constant) == (varying, varying)


@pytest.mark.wide
def test_the_code_that_a_command_names_is_followed(judge):
    assert judge(WRONG) == (WRONG, WRONG)


def test_a_models_own_constructor_is_followed_after_a_mark_has_changed_pydantic(judge, request):
    holder = hold_patches()
    request.addfinalizer(lambda: release_patches(holder))
    _extend_pydantic()
    bodies = ["self.keep(Named(name).id)"]
    assert judge(bodies) == (bodies, bodies)


@pytest.mark.wide
def test_a_right_command_is_not_named(judge):
    assert judge(RIGHT) == ([], [])


@pytest.mark.wide
def test_a_command_is_named_although_two_runs_in_a_row_agree(judge):
    assert judge(SELDOM_DIFFERENT) == ([], SELDOM_DIFFERENT)


def test_a_method_is_followed_if_its_name_is_met_before_its_class(judge):
    # Only the argument of `same` shows the class. `Clock.now` reads the clock, `epoch` does not.
    wrong, right = "self.keep(same(Clock()).now())", "self.keep(same(Clock()).epoch())"
    assert judge([wrong, right]) == ([wrong], [wrong])


def test_a_partial_as_a_factory_is_named_after_its_function(judge):
    judge(["self.objects.append(Checked())"])
    (line,) = find_mistakes(sys.modules["flow_shop"].Shop0)
    assert " uses datetime.now() through the default_factory of Checked.at," in line


def test_a_clock_within_a_factory_is_named_at_the_call_of_its_class(judge):
    judge(["self.objects.append(Team())"])
    shop = sys.modules["flow_shop"]
    (line,) = find_mistakes(shop.Shop0)
    last_line = len(Path(shop.__file__).read_text().splitlines())
    assert line.startswith(f"{shop.__file__}:{last_line}: ")
    assert " uses uuid4() through the default_factory of Student.id," in line


def test_the_clock_of_any_datetime_is_named_but_no_method_of_the_application(judge):
    wrong = [
        "self.keep(self.entry.time.now())",
        "self.keep(self.entry.time.today())",
        "self.keep(datetime(2020, 1, 1).now())",
        "at = self.entry.time + timedelta(days=1)\nself.keep(at.now(UTC))",
    ]
    assert judge([*wrong, "self.keep(same(self).today())"]) == (wrong, wrong)


def test_a_refusal_names_the_attribute_whose_class_is_only_assumed(judge):
    judge(["self.keep(same(self).age)"])
    shop = sys.modules["flow_shop"]
    (line,) = find_mistakes(shop.Shop0)
    last_line = len(Path(shop.__file__).read_text().splitlines())
    assert f" assumes that same(self).age at {shop.__file__}:{last_line} is Ticket.age," in line


def test_a_logger_that_comes_from_another_may_get_a_clock(judge):
    right = [
        "events.bind(a=1).info('sold', at=time.time())",
        "structlog.get_logger().info('sold', at=time.time())",
        "own = events.bind(at=time.time())\nown = own.bind(a=1)\nown.info('sold', id=uuid4())",
    ]
    wrong = ["own = log\nown = same(own)\nown.info('%s', time.time())"]
    assert judge(right + wrong) == ([], wrong)


def test_a_stopwatch_gets_advice_that_can_measure_a_duration():
    assert "within the arguments of a logger" in advice_for(time.perf_counter, 0)
    assert advice_for(time.time, 0) == "use self.entry.time"


def test_a_duration_may_pass_through_variables_if_only_a_logger_gets_it(judge):
    right = (
        "began = time.perf_counter()\n"
        "elapsed = time.perf_counter() - began\n"
        "ms = round(elapsed * 1000, 9)\n"
        "log.info('%s', ms)"
    )
    stored = f"{right}\nself.keep(ms)"
    stored_on_the_way = f"{right}\nignored = self.keep(elapsed)"
    wrong = [stored, stored_on_the_way]
    assert judge([right, *wrong])[1] == wrong


def test_only_a_stopwatch_for_a_logger_may_be_in_a_variable(judge):
    right = "began = time.perf_counter()\nlog.info('%s', time.perf_counter() - began)"
    other_clock = right.replace("perf_counter", "time")
    other_reader = f"{right}\nsame(began)"
    assert judge([right, other_clock, other_reader]) == ([], [other_clock, other_reader])
