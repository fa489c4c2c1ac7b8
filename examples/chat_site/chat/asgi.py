"""What uvicorn serves: the pages, the chat, and /raft for the other hosts."""

from channels.routing import ProtocolTypeRouter, URLRouter
from channels.security.websocket import AllowedHostsOriginValidator
from channels.sessions import SessionMiddlewareStack
from django.core.asgi import get_asgi_application
from django.urls import path

from chat.consumers import Room
from rafthttp import Node

node = Node(workers=True)

sockets = SessionMiddlewareStack(URLRouter([path("room", Room.as_asgi())]))
application = node.mount(
    ProtocolTypeRouter(
        {"http": get_asgi_application(), "websocket": AllowedHostsOriginValidator(sockets)}
    )
)
