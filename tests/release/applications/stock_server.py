"""A member of `stock`."""

from serving import serve
from stock import KEEP, Item, Row, Stock

from rafthttp import Node, VersionError

node = Node(Stock, timeout=60)


@node.task
async def restock(row: Row) -> None: ...


MESSAGES = {
    "task": lambda: node.enqueue("reorder", frozendict(tea=2)),
    "task with an item": lambda: node.enqueue(restock, [Item(1)], delay=60),
    "broadcast": lambda: node.publish("limits", KEEP),
}

CALLS = {
    "item": (Stock.store, [Item(1)]),
    "plan": (Stock.plan, {"team": {"travel": 5}}, {"name": "top", "left": 2}),
    "limit": (Stock.update, 7),
    "sentinel": (Stock.update,),
    "frozendict": (Stock.set_prices, frozendict(tea=2)),
    "describe": (Stock.describe,),
}


async def call(name):
    try:
        if name in MESSAGES:
            await MESSAGES[name]()
            return "sent"
        return repr(await node.call(*CALLS[name]))
    except VersionError:
        return "not yet"


async def show():
    stock = await node.read()
    return repr([stock.rows, stock.shelves, stock.budget, stock.limit, stock.prices])


serve(node, call, show)
