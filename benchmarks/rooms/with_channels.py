"""Django Channels with its Redis pub/sub layer, which is the faster of its two, and without routing or middleware."""

import os

import django
from channels.generic.websocket import AsyncWebsocketConsumer
from django.conf import settings

from .clients import READY

HOST = {"address": os.environ["ROOMS_SERVER"], "socket_timeout": None, "max_connections": 1000}
LAYER = {"BACKEND": "channels_redis.pubsub.RedisPubSubChannelLayer", "CONFIG": {"hosts": [HOST]}}
settings.configure(CHANNEL_LAYERS={"default": LAYER})
django.setup()


class RoomConsumer(AsyncWebsocketConsumer):
    async def connect(self) -> None:
        self.room = self.scope["path"].rpartition("/")[2]
        await self.channel_layer.group_add(self.room, self.channel_name)
        await self.accept()
        await self.send(READY)

    async def receive(self, text_data: str) -> None:
        await self.channel_layer.group_send(self.room, {"type": "line", "text": text_data})

    async def line(self, event: dict[str, str]) -> None:
        await self.send(event["text"])


app = RoomConsumer.as_asgi()
