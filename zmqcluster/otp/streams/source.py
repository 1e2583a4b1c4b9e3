"""The server's end of a stream: a process that runs the generator in another one, and buffers its items.

    generator ──> [ not yet committed │ ready ] ──NEXT──> (items, is_last), or the error after the last item

The generator waits while the buffer is full, and the reader asks only when it has used up its batch (its credit).
An item of a durable server is ready when the store has confirmed the state that the server had at its ``yield``.
The link to the server keeps a worker awake, and is removed before this process exits.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from functools import partial
from typing import Any

from zmqcluster.core import (
    Call,
    Down,
    Exit,
    at_end,
    copy_value,
    current_scheduler,
    has_used_turn,
    is_exiting,
    message_bytes,
)
from zmqcluster.errors import Refusal, ServerExited
from zmqcluster.exits import Kill, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.runtime.process import exit, monitor, receive, set_label, spawn_link, trap_exits, unlink
from zmqcluster.support.constants import CLEANUP_S_MAX
from zmqcluster.support.node_local import NodeKey
lazy from zmqcluster.otp.server.durability import StreamState

BUFFERED_ITEMS_MAX = 100
BUFFERED_BYTES_MAX = 256 * 1024  # exceeded by at most one item
NEXT, CLOSE = "next", "close"  # the requests of a reader
STOPPED = Shutdown("the stream has ended")

OPEN: NodeKey[Counter[Pid]] = NodeKey("streams.open")


class Source:
    """The source of one stream, which errors and labels call ``name``.

    Args:
        raises: the errors that the generator declares.
        server: the GenServer that links to the source, if any. A durable one has a ``state``.
    """

    def __init__(
        self,
        name: str,
        raises: tuple[type[Exception], ...] = (),
        server: Pid | None = None,
        state: StreamState | None = None,
    ) -> None:
        self._scheduler = current_scheduler()
        self._server = server
        self._name = name
        self._raises = raises
        self._state = state
        # The reply to the opening call is held until this state is committed.
        self._confirmed = None if self._state is None else self._state.encoded
        self._is_confirming = False
        self._generator: Pid | None = None  # the generator's process, while it runs
        self._items: list[tuple[Any, int]] = []  # each with its size
        self._size_bytes = 0
        self._ready_count = 0
        self._room: Call | None = None  # awaited by the generator
        self._request: Call | None = None
        self._error: Refusal | None = None
        self._has_ended = False  # whether the generator has ended
        self._is_end_ready = False

    async def run(self, items: AsyncGenerator[Any], stand_in: Pid) -> None:
        set_label(f"source of {self._name}")
        trap_exits()
        monitor(stand_in)
        try:
            reason = await self._serve(items)
            self._cut_off(self._name, reason)
            await self._stop_generator()
        finally:
            if self._server is not None:
                unlink(self._server)

    async def _serve(self, items: AsyncGenerator[Any]) -> Any:
        """Return why the stream ends, when the reader needs nothing more or the node stops."""
        while True:
            match await receive():
                case Call(request) as call if request == NEXT:
                    self._request = call
                    if self._generator is None and not self._has_ended:
                        self._generator = spawn_link(self._generate, items)
                    self._answer()
                case Exit(pid, reason) if pid == self._generator:
                    self._generator = None
                    self._end(Refusal(ServerExited(self._name, reason)))  # no effect if the generator has returned
                case Exit(pid, reason) if pid == self._server:
                    self._cut_off(pid, reason)
                    await self._stop_generator()
                case Exit(_, reason):
                    return reason
                case Call() | Down():
                    return STOPPED
                case _:
                    pass

    # --- the generator's process

    async def _generate(self, items: AsyncGenerator[Any]) -> None:
        set_label(self._name)
        if self._state is not None:
            self._state.enter_process()
        error = None
        try:
            async with aclosing(items):
                async for item in items:
                    if self._has_ended or is_exiting():  # the generator has caught its exit
                        break
                    self._put(item)
                    while len(self._items) >= BUFFERED_ITEMS_MAX or self._size_bytes >= BUFFERED_BYTES_MAX:
                        self._room = self._scheduler.promise()
                        await self._room
                    if has_used_turn():
                        await asyncio.sleep(0)
        except Refusal as refusal:
            error = refusal
        except self._raises as declared:
            error = Refusal._declared(declared)
        finally:
            if self._state is not None:
                self._state.check_unchanged(is_last=True)
        if not is_exiting():  # else the generator has caught its exit, and is not complete
            self._end(error)

    def _put(self, item: Any) -> None:
        """Buffer a copy of ``item``."""
        if self._state is not None:
            self._state.check_unchanged()
            self._state.check_if_old()  # in a shard nothing else may notice that the server is stale
        item = copy_value(item)
        self._items.append((item, size_bytes := message_bytes(item)))
        self._size_bytes += size_bytes
        if self._state is None and self._request is None:  # the usual case of a quick generator
            self._ready_count += 1
        else:
            self._confirm()

    # --- the buffer

    def _confirm(self) -> None:
        """Make all that is buffered ready: now, or when the store has confirmed the server's present state."""
        state = self._state
        if self._is_confirming or self._is_end_ready:
            return
        if state is None or state.encoded is self._confirmed:
            self._ready_count, self._is_end_ready = len(self._items), self._has_ended
            self._answer()
        elif self._server is not None and self._scheduler.is_alive(self._server):
            self._is_confirming = True
            confirmed = self._scheduler.promise()
            count = len(self._items) - self._ready_count
            confirmed.add_done_callback(partial(self._on_confirmed, state.encoded, count, self._has_ended))
            state.confirm(confirmed)

    def _on_confirmed(self, encoded: bytes, count: int, has_ended: bool, confirmed: Call) -> None:
        if confirmed.exception() is not None or self._is_end_ready:
            return  # the server exits, or has exited
        self._is_confirming, self._confirmed = False, encoded
        self._ready_count += count
        self._is_end_ready = has_ended
        if self._ready_count < len(self._items) or self._has_ended:
            self._confirm()
        self._answer()

    def _answer(self) -> None:
        if self._request is None or not (self._ready_count or self._is_end_ready):
            return
        request, self._request = self._request, None
        batch, self._items = self._items[: self._ready_count], self._items[self._ready_count :]
        self._ready_count = 0
        self._size_bytes -= sum(size_bytes for _, size_bytes in batch)
        is_last = self._is_end_ready and self._error is None
        request.reply(([item for item, _ in batch], is_last) if batch or is_last else self._error)
        room, self._room = self._room, None
        if room is not None:
            room.reply(None)

    # --- the end

    def _end(self, error: Refusal | None) -> None:
        if not self._has_ended:
            self._has_ended, self._error = True, error
            self._confirm()

    def _cut_off(self, exited: object, reason: Any) -> None:
        """End the stream with an error, unless the generator's own end is ready."""
        if not self._is_end_ready:
            del self._items[self._ready_count :]  # these items may show a change that is lost
            self._has_ended = self._is_end_ready = True
            self._error = Refusal(ServerExited(exited, reason))
            self._answer()

    async def _stop_generator(self) -> None:
        generator, self._generator = self._generator, None
        if generator is not None:
            exit(generator, STOPPED)
            with suppress(TimeoutError):
                await receive(lambda each: isinstance(each, Exit) and each.pid == generator, timeout_s=CLEANUP_S_MAX)
            unlink(generator)
            exit(generator, Kill())  # in case the generator traps exits


# --- the open streams of each server, for which a server that moves waits


def count_stream(server: Pid, source: Pid) -> None:
    """Count a stream of ``server`` until the process ``source`` has ended."""
    counts = current_scheduler().node_local.setdefault(OPEN, Counter())

    def on_end(_: Pid) -> None:
        counts[server] -= 1
        if not counts[server]:
            del counts[server]

    if at_end(source, OPEN, on_end):
        counts[server] += 1


def has_open_streams(server: Pid) -> bool:
    return server in current_scheduler().node_local.get(OPEN, ())
