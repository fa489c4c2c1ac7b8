"""The web application of the image `shop`: a replicated counter."""

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route

from rafthttp import Node, StateMachine, command


class Orders(StateMachine):
    """Counts orders."""

    count: int = 0

    @command
    def add(self) -> int:
        """Count an order, and return its number."""
        self.count += 1
        return self.count


async def order(_: Request) -> JSONResponse:
    """Answer with the number of a new order."""
    return JSONResponse(await node.call(Orders.add))


node = Node(Orders)
app = node.mount(Starlette(routes=[Route("/orders", order, methods=["POST"])]))
