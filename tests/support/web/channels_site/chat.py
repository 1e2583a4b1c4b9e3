"""Rooms with a sync and an async consumer, which greet with their pid, and a page that reconnects."""

import os

from asgiref.sync import async_to_sync
from channels.consumer import SyncConsumer
from channels.generic.websocket import AsyncWebsocketConsumer, WebsocketConsumer
from channels.routing import ChannelNameRouter, ProtocolTypeRouter, URLRouter
from django.core.asgi import get_asgi_application
from django.http import HttpResponse
from django.urls import path

PAGE = """<!doctype html><input><p></p><ul></ul><script>
const [input, pid, lines] = document.querySelectorAll("input, p, ul");
function connect() {
  const socket = new WebSocket(`ws://${location.host}${location.pathname}`);
  socket.onmessage = ({data}) => {
    const element = pid.textContent ? lines.appendChild(document.createElement("li")) : pid;
    element.textContent = data;
  };
  socket.onclose = () => { pid.textContent = ""; setTimeout(connect, 200); };
  input.onkeyup = ({key}) => key === "Enter" && socket.send(input.value);
}
connect();
</script>"""


class SyncChat(WebsocketConsumer):
    def connect(self):
        self.room = self.scope["url_route"]["kwargs"]["room"]
        async_to_sync(self.channel_layer.group_add)(self.room, self.channel_name)
        self.accept()
        self.send(str(os.getpid()))

    def disconnect(self, code):
        async_to_sync(self.channel_layer.group_discard)(self.room, self.channel_name)

    def receive(self, text_data):
        async_to_sync(self.channel_layer.group_send)(self.room, {"type": "line", "text": text_data})

    def line(self, event):
        self.send(event["text"])


class AsyncChat(AsyncWebsocketConsumer):
    async def connect(self):
        self.room = self.scope["url_route"]["kwargs"]["room"]
        await self.channel_layer.group_add(self.room, self.channel_name)
        await self.accept()
        await self.send(str(os.getpid()))

    async def disconnect(self, code):
        await self.channel_layer.group_discard(self.room, self.channel_name)

    async def receive(self, text_data):
        await self.channel_layer.group_send(self.room, {"type": "line", "text": text_data})

    async def line(self, event):
        await self.send(event["text"])


class Shouter(SyncConsumer):
    def shout(self, event):
        async_to_sync(self.channel_layer.send)(event["reply_to"], {"text": event["text"].upper()})


urlpatterns = [path("<kind>/<room>", lambda request, kind, room: HttpResponse(PAGE))]
application = ProtocolTypeRouter(
    {
        "http": get_asgi_application(),
        "websocket": URLRouter([path("sync/<room>", SyncChat.as_asgi()), path("async/<room>", AsyncChat.as_asgi())]),
        "channel": ChannelNameRouter({"shouts": Shouter.as_asgi()}),
    }
)
