"""Uses the shop through `Client` and `AsyncClient`, and checks all answers.

It makes or repeats the writes whose numbers are its arguments. It prints what the action `write` of
a member would return for them, and the fences of its locks.
"""

import asyncio
import json
import sys

from serving import describe
from shop import Note, Shop, SoldOutError, make_order, make_parcel, make_settings

from rafthttp import AsyncClient, Client, RequestReusedError, TimedOutError

TIMEOUT = 60


def raised(kind, function, *args, **kwargs):
    try:
        function(*args, **kwargs)
    except Exception as error:
        if type(error) is not kind:
            raise
        return error
    raise AssertionError(f"{kind.__name__} was not raised")


def assert_same(found, expected):
    assert describe(found) == describe(expected), f"{found!r} is not {expected!r}"


def write(client, number):
    order, parcel, more = make_order(number), make_parcel(number), make_settings(number)
    key = f"order/{number}"
    receipt = client.call_once(key, Shop.place, number, order, parcel=parcel, more=more)
    again = client.call_once(key, Shop.place, number, order, parcel=parcel, more=more)
    assert_same(again, receipt)
    raised(RequestReusedError, client.call_once, key, Shop.place, -1, order, parcel=parcel, more={})
    note = client.call(Shop.remark, number, Note(text=key))
    assert_same(client.call(Shop.echo, order, parcel), [(order, parcel)] * 2)
    assert_same(client.call(Shop.find, number), (order, parcel))
    assert_same(client.call(Shop.placed_by, order), [number])
    kept = {"orders": order, "parcels": parcel, "settings": more}
    return {
        name: describe(one) for name, one in (kept | {"receipts": receipt, "notes": note}).items()
    }


def check_errors(client):
    error = raised(SoldOutError, client.call, Shop.reserve, "hat")
    assert (error.args, error.left) == (("hat is sold out",), {"s": 0, "l": [1, 2]}), vars(error)
    assert raised(KeyError, client.call, Shop.reserve, "").args == ("no article",)
    raised(TypeError, client.call, Shop.reserve, 5)
    assert client.call(Shop.find, -1) is None


def take_if_free(client):
    with client.lock("till", ttl=TIMEOUT, timeout=0):
        pass


async def use_async_client():
    async with AsyncClient(timeout=TIMEOUT) as client, client.lock("till", ttl=TIMEOUT) as lock:
        pair = (make_order(7), make_parcel(7))
        assert_same(await client.call(Shop.echo, *pair, times=1), [pair])
        return lock.fence


with Client(timeout=TIMEOUT) as client, Client(timeout=TIMEOUT) as other:
    writes = [write(client, int(number)) for number in sys.argv[1:]]
    check_errors(client)
    with client.lock("till", ttl=TIMEOUT) as lock:
        raised(TimedOutError, take_if_free, other)
print(json.dumps({"writes": writes, "fences": [lock.fence, asyncio.run(use_async_client())]}))
