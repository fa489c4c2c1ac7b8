"""A command is named exactly if two copies of the state would differ after it.

Each case is the body of a command. Two real copies run it, and show whether it is right.
"""

import importlib
import random
import sys
import textwrap
from types import SimpleNamespace

import pytest
from django.utils import timezone

from rafthttp.legacy.imitation.patches import hold_patches, release_patches
from rafthttp.legacy.imitation.pydantic_switches import _extend_pydantic
from rafthttp.raft.types import Log, LogType
from rafthttp.state.checks.start import find_mistakes
from rafthttp.testing.typed_replicas import Copy

pytestmark = pytest.mark.slow

HELPERS = """
import time
from uuid import uuid4

def new_id():
    return uuid4().hex

def timed(function):
    began = time.perf_counter()
    return function(), time.perf_counter() - began
"""

HEAD = """
import dataclasses, functools, heapq, json, logging, os, random, secrets, time, uuid
from contextlib import contextmanager
from datetime import UTC, date, datetime, timedelta
from typing import ClassVar, NamedTuple, TypedDict
from uuid import UUID, uuid4

import attrs, msgspec, pydantic
from django.utils import timezone
from opentelemetry.sdk.trace import TracerProvider
from prometheus_client import CollectorRegistry, Histogram

import flow_helpers
from rafthttp import StateMachine, command

log = logging.getLogger("shop")
tracer = TracerProvider(shutdown_on_exit=False).get_tracer("shop")
SECONDS = Histogram("seconds", "", registry=CollectorRegistry())
DICE = random.Random()
TIMINGS = []

class Draft(pydantic.BaseModel):
    name: str
    at: datetime | None = None

class Student(pydantic.BaseModel):
    id: UUID = pydantic.Field(default_factory=uuid4)
    name: str

class Aliased(pydantic.BaseModel):
    id: UUID = pydantic.Field(default_factory=uuid4, validation_alias="key")

class Derived(pydantic.BaseModel):
    id: UUID = pydantic.Field(default_factory=uuid4)

    @pydantic.model_validator(mode="before")
    @classmethod
    def derive(cls, data):
        return {"id": UUID(int=1), **data}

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

class Stopwatch:
    def __init__(self, name):
        self.name = name
        self.began = time.monotonic()

class Clock:
    def now(self):
        return datetime.now(UTC)

@dataclasses.dataclass(frozen=True)
class Frozen:
    id: str = ""

    def __post_init__(self):
        object.__setattr__(self, "id", uuid4().hex)

def record(seconds):
    if seconds < 0:
        raise ValueError("a duration is negative")
    TIMINGS.append(seconds)

def check_deadline(deadline):
    if datetime.now(UTC) < deadline:
        raise ValueError("too early")

@contextmanager
def measured():
    began = time.time()
    yield
    SECONDS.observe(time.time() - began)

def time_or_now(at=None):
    return at or datetime.now(UTC)

MISSING = object()

def id_or_new(id=MISSING):
    return uuid4() if id is MISSING else id

def with_a_time(function):
    @functools.wraps(function)
    def wrapper():
        return function(at=datetime.min)
    return wrapper

fixed_time = with_a_time(time_or_now)

def same(value):
    return value

def is_odd():
    if random.random() < 0.5:
        return True
    return False

def log_sometimes():
    if random.random() < 0.5:
        return
    log.info("sampled")

class Base(StateMachine):
    texts: list[str]
    by_name: dict[str, str]
    text: str = ""
    numbers: list[float]
    deck: list[int]
    tickets: dict[str, Ticket]
    objects: list[
        Student | Aliased | Team | Checked | Ticket | Late | Note | Event | Pair | Row | Draft
    ]
    timings: ClassVar[list[float]] = []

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
    "id_or_new()",
    "Clock().now()",
    "Frozen().id",
    "flow_helpers.timed(lambda: 1)[1] + time.time()",
    "self.tickets['a'].age",
    "Student(name=name).id",
    "''.join(random.choice('abc') for _ in range(30))",
]
CONSTANT = [
    "self.entry.time",
    "self.entry.random.random()",
    "UUID(int=self.entry.random.getrandbits(128), version=4)",
    "uuid.uuid5(id, name)",
    "random.Random(name).random()",
    "id or uuid4()",
    "id_or_new(id)",
    "fixed_time()",
    "Derived().id",
    "id if isinstance(id, UUID) else uuid4()",
    "uuid4() if name == '' else name",
    "student.id",
    "time_or_now(self.entry.time)",
    "data.get('name', uuid4())",
    "flow_helpers.timed(lambda: 1)[0]",
    "Stopwatch(name).name",
    "Student(name=name).name",
    "Pair(name, time.time()).name",
    "{'name': name, 'at': time.time()}['name']",
    "len(str(uuid4()))",
    "datetime.now(UTC).tzinfo",
    "time.strftime('%Y', time.gmtime(0))",
]
ROUTES = [
    "value = {}",
    "value = same({})",
    "_, value = name, {}",
    "box = {{}}\nbox['key'] = {}\nvalue = box['key']",
    "for value in [{}]:\n    pass",
    "def make():\n    return {}\nvalue = make()",
    "try:\n    value = {}\nexcept KeyError:\n    value = 0",
]
COMPARED = [
    "self.text = str(value)",
    "self.text += f'{value}'",
    "self.texts.append(str(value))",
    "self.by_name[str(value)] = name",
    "names = self.by_name\nnames.setdefault(name, '%s' % (value,))",
    "self.texts = [*self.texts, json.dumps(str(value))]",
    "self.keep(value)",
    "heapq.heappush(self.texts, str(value))",
    "for ticket in self.tickets.values():\n    ticket.name = str(value)",
    "self.tickets['a'].rename(str(value))",
    "self.enqueue('mail', str(value))",
    "return str(value)",
]
NOT_COMPARED = [
    "log.info('%s', value, extra={'value': value})",
    "TIMINGS.append(value)",
    "self.timings.append(value)",
    "with tracer.start_as_current_span('run') as span:\n    span.set_attribute('a', str(value))",
    "copy = dict(self.by_name)\ncopy['at'] = value\nlog.info(copy)",
    "value = name\nself.text = value",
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
    "self.tickets[name] = Ticket(name)\nself.tickets[name].name = 'bob'",
]
RIGHT = [
    "self.objects.append(student)",
    "self.objects.append(Student(id=id, name=name))",
    "self.objects.append(Student(**student.model_dump()))",
    "self.objects.append(Student(**{**data, 'id': id}))",
    "self.objects.append(Student.model_validate(data | {'id': id}))",
    "self.objects.append(Student.model_validate(student))",
    "data['id'] = id\nself.objects.append(Student(**data))",
    "self.objects.append(Student(**json.loads(student.model_dump_json())))",
    "self.objects.append(Student(name=name).model_copy(update={'id': id}))",
    "made = Student(name=name)\nmade.id = id\nself.objects.append(made)",
    "self.objects.append(Aliased(key=id))",
    "self.keep(Named(name, id=id).id)",
    "self.keep(Named(name).name)",
    "self.objects.append(Team(captain=student))",
    "self.objects.append(Ticket(name, self.entry.time.timestamp()))",
    "self.objects.append(Ticket(*(name, 0.0)))",
    "self.objects.append(Late(name))",
    "self.objects.append(Late(self.text))",
    "self.objects.append(Note(name, id))",
    "self.objects.append(Event(name, self.entry.time))",
    "self.tickets['a'].rename(name)",
    "log.info('%s', Event(name))\nself.keep(name)",
    "began = time.time()\nself.keep(name)\nSECONDS.observe(time.time() - began)\nreturn name",
    "with measured(), SECONDS.time():\n    self.keep(name)",
    "began = time.time()\nif time.time() - began > 1:\n    log.warning('slow')\nself.keep(name)",
    "self.keep(name)\nif random.random() < 0.5:\n    return name\nlog.info('sampled')\nreturn name",
    "began = time.monotonic()\nself.keep(name)\nrecord(time.monotonic() - began)",
    "self.by_name.update(data)\ndata['at'] = time.time()\nlog.info(data)",
    "event = {'name': name, 'at': time.time()}\nlog.info(event.pop('at'))\nself.keep(event)",
    "self.tickets[name] = Ticket(name)\nself.tickets[name].at = 0.0",
    "log_sometimes()\nself.keep(name)",
    "random.seed(name)\nself.keep(random.random())",
    "DICE.seed(self.entry.index)\nDICE.shuffle(self.deck)",
    "dice = random.Random()\ndice.seed(name)\nself.keep(dice.random())",
    "self.entry.random.shuffle(self.deck)",
    "if not id:\n    id = uuid4()\nself.keep(id)",
    "time = self.entry\nself.keep(time.time)",
    "sorted(self.deck, key=lambda _: time.time())\nself.keep(name)",
    "row = {'at': time.time()}\nlog.info(row)\nrow.clear()\nself.keep(row)",
    "self.tickets[name] = Ticket(name)\nself.tickets[name].at = 0.0",
    "made = Note(name)\nfor key in ['id']:\n    setattr(made, key, id)\nself.objects.append(made)",
    "self.keep(Student(name=name).model_dump(exclude_unset=True))",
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
        assert "cannot examine" not in caplog.text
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
def test_a_value_is_named_if_it_varies_and_reaches_what_members_compare(judge):
    rng = random.Random(0)
    triples = [
        *((value, rng.choice(ROUTES), rng.choice(COMPARED)) for value in VARYING + CONSTANT),
        *((rng.choice(VARYING), rng.choice(ROUTES), use) for use in COMPARED + NOT_COMPARED),
    ]
    differing, named = judge([f"{route.format(value)}\n{use}" for value, route, use in triples])
    assert named == differing
    assert len(named) == len(VARYING) + len(COMPARED)


@pytest.mark.soak
@pytest.mark.parametrize("use", COMPARED + NOT_COMPARED)
def test_so_is_each_value_in_each_use(judge, use):
    rng = random.Random(use)
    bodies = [f"{rng.choice(ROUTES).format(value)}\n{use}" for value in VARYING + CONSTANT]
    differing, named = judge(bodies)
    assert named == differing
    assert len(named) == (len(VARYING) if use in COMPARED else 0)


@pytest.mark.wide
def test_factories_methods_and_conditions_are_followed(judge):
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


def test_a_partial_as_a_factory_is_named_after_its_function(judge):
    judge(["self.objects.append(Checked())"])
    (line,) = find_mistakes(sys.modules["flow_shop"].Shop0)
    assert " uses datetime.now() through the default_factory of Checked.at," in line
