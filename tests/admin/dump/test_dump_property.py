"""For random states of all types, the JSON is strict, and has every value in its place."""

import base64
import dataclasses
import enum
import json
import math
import random
import re
from collections import deque
from datetime import date, datetime, time, timedelta, timezone

import attrs
import msgspec
import pydantic
import pytest

from harness.state.dumps import dumped, followed, member_with
from harness.state.value_classes import Store
from harness.state.value_samples import MAKERS, SHAPES, made_from
from rafthttp.state.values import fields


def attributes_of(value):
    """Return what the manual promises of an object, or None for any other value."""
    if isinstance(value, pydantic.BaseModel):
        own = {name: one for name, one in vars(value).items() if not name.startswith("__")}
        return own | (value.__pydantic_private__ or {}) | (value.__pydantic_extra__ or {})
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    if attrs.has(type(value)):
        return attrs.asdict(value, recurse=False)
    if dataclasses.is_dataclass(value):
        found = vars(value) if hasattr(value, "__dict__") else {}
        names = {*found, *(one.name for one in dataclasses.fields(value))}
        names -= {"size", "__orig_class__"}
        return {name: getattr(value, name) for name in names if hasattr(value, name)}
    if isinstance(value, re.Pattern):
        return {"pattern": value.pattern, "flags": value.flags}
    if isinstance(value, pydantic.NameEmail):
        return {"name": value.name, "email": value.email}
    if isinstance(value, msgspec.msgpack.Ext):
        return {"code": value.code, "data": value.data}
    return value._asdict() if hasattr(value, "_asdict") else None


def check_scalar(value, shown):
    if isinstance(value, bytes | bytearray | memoryview | msgspec.Raw):
        data = shown.encode() if isinstance(shown, str) else base64.b64decode(shown["$base64"])
        assert data == bytes(value)
    elif isinstance(value, str) and isinstance(shown, dict):
        assert shown["$escaped"].encode().decode("unicode_escape") == value
    elif value is None or value is msgspec.UNSET or isinstance(value, bool):
        assert shown is (None if value is msgspec.UNSET else value)
    elif isinstance(value, int):
        assert int(shown) == value
    elif isinstance(value, float):
        assert repr(float(shown)) == repr(value)
        assert isinstance(shown, float) == math.isfinite(value)
    elif isinstance(value, datetime | date | time):
        key = getattr(getattr(value, "tzinfo", None), "key", None)
        assert shown == value.isoformat() + (f"[{key}]" if key else "")
    elif isinstance(value, timedelta):
        assert msgspec.convert(shown, timedelta) == value
    elif hasattr(value, "utcoffset") and not hasattr(value, "key"):
        assert shown == str(timezone(value.utcoffset(None)))
    else:
        assert shown == str(value)


def check(root, expected):
    waiting = [(value, root[name]) for name, value in expected.items()]
    seen = {}
    while waiting:
        value, shown = waiting.pop()
        shown = followed(root, shown)
        if (id(value), id(shown)) in seen:
            continue
        seen[id(value), id(shown)] = (value, shown)
        if isinstance(value, enum.Enum):
            assert shown == (value.name if isinstance(value.value, tuple) else value.value)
        elif hasattr(value, "get_secret_value"):
            waiting.append((value.get_secret_value(), shown))
        elif (attributes := attributes_of(value)) is not None:
            assert shown.keys() == attributes.keys()
            waiting += [(item, shown[name]) for name, item in attributes.items()]
        elif isinstance(value, dict):
            pairs = dict.items(value) if hasattr(value, "bisect") else value.items()
            for (key, item), (text, shown_item) in zip(pairs, shown.items(), strict=True):
                waiting.append((item, shown_item))
                if attributes_of(key) is not None or isinstance(key, tuple):
                    waiting.append((key, json.loads(re.sub(r"#\d+$", "", text))))
                elif type(key) is str and key.isprintable():
                    assert re.fullmatch(rf"{re.escape(key)}(#\d+)?", text)
        elif isinstance(value, list | tuple | deque):
            assert isinstance(shown, list)
            waiting += zip(value, shown, strict=True)
        else:
            check_scalar(value, shown)


def check_state(seed, first_step):
    chance = random.Random(seed)
    steps = [chance.choice(list(chance.choice((MAKERS, SHAPES)))) for _ in range(3)]
    last, earlier = made_from([(name, chance.getrandbits(16)) for name in (first_step, *steps)])
    values = {
        "last": last,
        "items": last if type(last) is list and seed % 2 else [*earlier, last],
        "by_key": dict(zip((1, "1", "1#2"), (last, *earlier), strict=False)),
    }
    member = member_with(Store, **values)
    check(dumped(member), values)
    alone = chance.choice(list(values))
    check(dumped(member, alone), {alone: values[alone]})
    assert dumped(member, is_raw=False).keys() >= values.keys()


@pytest.fixture(autouse=True)
def short_pieces(monkeypatch):
    monkeypatch.setattr(fields, "_ITEMS_MAX", 17)


@pytest.mark.parametrize("seed", range(8))
def test_a_random_state_is_written_whole(seed):
    check_state(seed, list(SHAPES)[seed % len(SHAPES)])


@pytest.mark.wide
@pytest.mark.parametrize("first_step", MAKERS)
def test_states_with_each_kind_of_value_are_written_whole(first_step):
    for number in range(4):
        check_state(4 * list(MAKERS).index(first_step) + number, first_step)
