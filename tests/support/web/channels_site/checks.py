"""The project's own tests, for pytest and for ``manage.py test``."""

from asgiref.sync import async_to_sync
from channels.layers import get_channel_layer
from channels.testing import ChannelsLiveServerTestCase, WebsocketCommunicator
from chat import application
from django.test import TestCase
from websockets.sync.client import connect

WITHIN_S = 40


class CommunicatorTests(TestCase):
    async def chat_at(self, path):
        user = WebsocketCommunicator(application, path)
        await user.connect(WITHIN_S)
        await user.receive_from(WITHIN_S)
        await user.send_to("hello")
        assert await user.receive_from(WITHIN_S) == "hello"
        await user.disconnect(timeout=WITHIN_S)

    async def test_sync_consumer(self):
        await self.chat_at("/sync/lobby")

    async def test_async_consumer(self):
        await self.chat_at("/async/lobby")


class LiveTests(ChannelsLiveServerTestCase):
    """Its server is a child of a process whose layer is running."""

    def test_server_and_test_share_the_layer(self):
        with connect(f"{self.live_server_ws_url}/sync/lobby", open_timeout=WITHIN_S, proxy=None) as user:
            user.recv(WITHIN_S)
            user.send("hello")
            assert user.recv(WITHIN_S) == "hello"
            async_to_sync(get_channel_layer().group_send)("lobby", {"type": "line", "text": "from the test"})
            assert user.recv(WITHIN_S) == "from the test"
