"""``--in`` and ``--in-pub``: publishes the messages of peers. While the Bus is full, the peers have to wait."""

import asyncio

from zmqcluster.errors import EncodeError, FrameTooLarge
from zmqcluster.tools.gateway.bridge import Bridge
from zmqcluster.tools.gateway.counts import MessageRefused


class Inbound(Bridge):
    async def start(self, tasks: asyncio.TaskGroup) -> None:
        self._publishing = asyncio.Lock()
        self._reading = tasks.create_task(self._read())

    async def finish_input(self) -> None:
        await self._relay.finish_input()
        async with self._publishing:
            self._reading.cancel()
        while self._socket.is_readable():
            await self._publish(await self._relay.receive())

    async def _read(self) -> None:
        while True:
            messages = await self._relay.receive()
            async with self._publishing:
                await self._publish(messages)

    async def _publish(self, messages: list[list[bytes]]) -> None:
        passed_count = 0
        try:
            for frames in messages:
                try:
                    topic, payload = self._framing.split(frames, self._pattern)
                    await self._bus.publish(topic, self._format.decode(payload))
                except MessageRefused as refusal:
                    self._counts.add(refusal.reason, refusal.detail)
                except (EncodeError, FrameTooLarge) as error:
                    self._counts.add("malformed", str(error))
                else:
                    passed_count += 1
        finally:
            self._counts.add_passed(passed_count)
