"""``--requests``: calls services for REQ and DEALER sockets. Each request gets one reply, even a refused one.

A running request takes a *slot*, and a large one several. One peer can take only a part of the slots.
"""

import asyncio
from collections import Counter

from zmqcluster.errors import ClusterError, EncodeError, RemoteError
from zmqcluster.support.secret_text import masked_text
from zmqcluster.support.shown_text import encodable
from zmqcluster.tools.gateway.bridge import Bridge
from zmqcluster.tools.gateway.counts import MessageRefused

SLOT_BYTES = 16 * 1024
FRAME_OVERHEAD_BYTES = 64
SLOTS_MAX = 4_096
PEER_SLOTS_MAX = 256
ARGUMENTS_MAX = 255
ERROR_LENGTH_MAX = 2_000


class GatewayRequests(Bridge):
    async def start(self, tasks: asyncio.TaskGroup) -> None:
        self._tasks = tasks
        self._running: set[asyncio.Task[None]] = set()
        self._slots: Counter[bytes] = Counter()  # by routing id
        self._slots_count = 0
        self._is_stopping = False
        self._reading = tasks.create_task(self._read())

    async def finish_input(self) -> None:
        self._is_stopping = True
        if self._running:
            await asyncio.wait(self._running)

    async def finish_output(self) -> None:
        self._reading.cancel()

    async def _read(self) -> None:
        while True:
            for frames in await self._relay.receive():
                envelope, request = self._framing.split_envelope(frames)
                try:
                    name, payload = self._framing.split(request, self._pattern)
                    slots_count = self._take_slots(frames)
                except MessageRefused as refusal:
                    await self._reply(envelope, self._refuse(refusal))
                    continue
                task = self._tasks.create_task(self._answer(envelope, name, payload, slots_count))
                self._running.add(task)
                task.add_done_callback(self._running.discard)

    def _take_slots(self, frames: list[bytes]) -> int:
        peer = frames[0]
        if self._is_stopping:
            raise MessageRefused("stopping", "the gateway is stopping; the request did not run")
        if self._slots[peer] >= PEER_SLOTS_MAX or self._slots_count >= SLOTS_MAX:
            raise MessageRefused("overloaded", "too many requests wait for their replies; this one did not run")
        count = 1 + (sum(map(len, frames)) + FRAME_OVERHEAD_BYTES * len(frames)) // SLOT_BYTES
        self._slots[peer] += count
        self._slots_count += count
        return count

    async def _answer(self, envelope: list[bytes], name: str, payload: bytes, slots_count: int) -> None:
        await self._reply(envelope, await self._outcome(name, payload))
        peer = envelope[0]
        self._slots_count -= slots_count
        self._slots[peer] -= slots_count
        if not self._slots[peer]:
            del self._slots[peer]

    async def _outcome(self, name: str, payload: bytes) -> list[bytes]:
        try:
            arguments = self._framing.arguments(payload, self._format)
            if len(arguments) > ARGUMENTS_MAX:
                raise MessageRefused("oversized", f"a request has at most {ARGUMENTS_MAX} arguments")
            result = await self._bus.request(name, *arguments, timeout_s=self._settings.timeout_s)
        except MessageRefused as refusal:
            return self._refuse(refusal)
        except EncodeError as error:
            return self._refuse(MessageRefused("malformed", str(error)))
        except RemoteError as error:
            return self._fail(name, "RemoteError", f"{error.kind}: {error.text}")
        except ClusterError as error:
            return self._fail(name, type(error).__name__, str(error))
        try:
            encoded = self._format.encode(result)
        except MessageRefused as refusal:
            return self._refuse(MessageRefused("unencodable", f"the result of {name!r}: {refusal.detail}"))
        self._counts.add_passed(1)
        return self._framing.join(b"ok", encoded)

    def _refuse(self, refusal: MessageRefused) -> list[bytes]:
        self._counts.add(refusal.reason, refusal.detail)
        return self._error(refusal.reason, refusal.detail)

    def _fail(self, name: str, kind: str, message: str) -> list[bytes]:
        self._counts.add("failed", f"a request to {name!r} raised {kind}")
        return self._error(kind, masked_text(message[:ERROR_LENGTH_MAX]))

    def _error(self, kind: str, message: str) -> list[bytes]:
        return self._framing.join(b"error", self._format.encode_error(kind, encodable(message[:ERROR_LENGTH_MAX])))

    async def _reply(self, envelope: list[bytes], reply: list[bytes]) -> None:
        try:
            await self._socket.send(envelope + reply)
        except ConnectionError:
            self._counts.add("abandoned", "a peer has disconnected before its reply")
