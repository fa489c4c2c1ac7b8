"""A member of `hotel`, whose views make the same calls in both versions."""

from hotel import ANN, Hotel
from serving import serve

from rafthttp import Node

node = Node(Hotel, timeout=60)


async def book(key):
    return await node.call(Hotel.book, key, ANN, ANN.price) == ANN


async def book_once(key):
    return await node.call_once(key, Hotel.book, key, ANN, ANN.price) == ANN


async def summary():
    state = await node.read()
    kinds = {f"{one.last}, {one.first}: {one.price}" for one in state.bookings.values()}
    return {"keys": sorted(state.bookings), "kinds": sorted(kinds), "paid": float(state.paid)}


serve(node, book, book_once, summary)
