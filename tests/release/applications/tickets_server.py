"""A member of `tickets`."""

from serving import serve
from tickets import Desk, build_ticket

from rafthttp import Node, RequestReusedError

node = Node(Desk, timeout=60)


async def add(key, text):
    try:
        return await node.call_once(key, Desk.add, build_ticket(text))
    except RequestReusedError:
        return "refused"


serve(node, add)
