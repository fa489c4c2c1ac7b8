"""The chat. Nothing here knows which layer carries the messages."""

from asgiref.sync import sync_to_async
from channels.generic.websocket import AsyncJsonWebsocketConsumer

from chat.tasks import count_words


class Room(AsyncJsonWebsocketConsumer):
    groups = ("room",)

    async def connect(self):
        self.name = await sync_to_async(self.scope["session"].get)("name")
        await (self.accept() if self.name else self.close())

    async def receive_json(self, content):
        text = str(content)[:1000]
        await self.channel_layer.group_send(
            "room", {"type": "said", "name": self.name, "text": text}
        )
        if text.startswith("/count"):
            await sync_to_async(count_words.delay)(text.removeprefix("/count"))

    async def said(self, message):
        await self.send_json({"name": message["name"], "text": message["text"]})
