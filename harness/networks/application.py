"""A web application whose node runs in the web server's own process."""

from starlette.applications import Starlette

from rafthttp import Node

node = Node()
app = node.mount(Starlette())
