"""One node of a chat on Django Channels: the room is in the address, and there is no acknowledgement and no
history.

CHAT_SECRET=... HOST=... REDIS_URL=... daphne -b HOST -p PORT channels_chat:application
"""

import asyncio
import os
from urllib.parse import parse_qs

import django
from channels.generic.websocket import AsyncJsonWebsocketConsumer
from channels.routing import ProtocolTypeRouter, URLRouter
from channels.security.websocket import AllowedHostsOriginValidator
from channels_redis.core import RedisChannelLayer
from django.conf import settings
from django.urls import path

# With its default timeout, redis-py ends the layer's blocking read of an idle connection.
REDIS = {"address": os.environ["REDIS_URL"], "socket_timeout": None}
settings.configure(
    ALLOWED_HOSTS=[os.environ["HOST"]],
    CHANNEL_LAYERS={"default": {"BACKEND": "channels_chat.Layer", "CONFIG": {"hosts": [REDIS]}}},
)
django.setup()


class Layer(RedisChannelLayer):
    async def receive(self, channel):
        # One consumer reads for all of its process. If it is cancelled just after Redis has given it a
        # message, because its client leaves, all lose that message (channels-redis 4.3.0). The tests need a
        # healthy chat.
        return await asyncio.shield(super().receive(channel))


class Room(AsyncJsonWebsocketConsumer):
    async def connect(self):
        self.room = self.scope["url_route"]["kwargs"]["room"]
        if parse_qs(self.scope["query_string"].decode()).get("token") == [os.environ["CHAT_SECRET"]]:
            await self.channel_layer.group_add(self.room, self.channel_name)
            await self.accept()
        else:
            await self.close()

    async def disconnect(self, code):
        await self.channel_layer.group_discard(self.room, self.channel_name)

    async def receive_json(self, content):
        await self.channel_layer.group_send(self.room, {"type": "said", "message": content["message"]})

    async def said(self, event):
        await self.send_json({"message": event["message"]})


rooms = URLRouter([path("ws/chat/<slug:room>/", Room.as_asgi())])
application = ProtocolTypeRouter({"websocket": AllowedHostsOriginValidator(rooms)})
