"""The application of `systems/ways_to_run.py`. SHOP_INTERFACE makes it an ASGI or a WSGI site."""

import os

from starlette.applications import Starlette
from starlette.responses import PlainTextResponse
from starlette.routing import Route

from rafthttp import Client, Node, StateMachine, command, query


class Shop(StateMachine):
    """Each order gets its receipt from a task."""

    orders: list[str]
    receipts: list[str]

    @command
    def order(self, item: str) -> int:
        """Return the number of orders."""
        self.enqueue("receipt", item)
        self.orders.append(item)
        return len(self.orders)

    @command
    def note_receipt(self, item: str) -> None:
        """Record that the task has run."""
        self.receipts.append(item)

    @query
    def has_receipt(self, item: str) -> bool:
        """Return whether the task has run."""
        return item in self.receipts


INTERFACE = os.environ.get("SHOP_INTERFACE")
node = Node(Shop, workers=True if INTERFACE else None, call_timeout=60)
client = Client(node, timeout=60)


@node.task
async def receipt(item: str) -> None:
    await node.call(Shop.note_receipt, item)


def order(item):
    """Use the cache, place an order, and return the number of orders."""
    items = client.cache.namespace("items", local_reads=True)
    items.set(item, b"in stock")
    assert items.get(item) == b"in stock"
    return client.call(Shop.order, item)


async def order_by_asgi(_):
    items = node.cache.namespace("items", local_reads=True)
    await items.set("tea", b"in stock")
    assert await items.get("tea") == b"in stock"
    return PlainTextResponse(str(await node.call(Shop.order, "tea")))


def order_by_wsgi(_, start_response):
    count = order("tea")
    start_response("200 OK", [])
    return [b"%d" % count]


if INTERFACE == "asgi":
    app = node.mount(Starlette(routes=[Route("/order", order_by_asgi)]))
elif INTERFACE == "wsgi":
    app = node.wsgi(order_by_wsgi)
