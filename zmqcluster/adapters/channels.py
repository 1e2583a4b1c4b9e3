"""``ChannelLayer``: a channel layer of Django Channels, on the Bus.

A channel of ``new_channel`` has an *owner*: the layer whose id is in its name. That keeps its messages and its groups,
so a join needs no traffic. An owner has one subscription, to its id and to ``EVERYONE``, which keeps a sender's order.

Any other channel is *named*. Its messages wait in their sender, which forwards each by a request when a process reads
that channel. Its membership of a group is kept by the layer that has last added it.

Callers have any thread, and often an event loop for one call. So the layer's tasks run on the loop of the node, and
``_lock`` guards the channels and the groups.
"""

from __future__ import annotations

import asyncio
import logging
import os
import re
import threading
from collections import defaultdict, deque
from collections.abc import Coroutine, Mapping
from contextlib import suppress
from contextvars import Context
from math import inf
from secrets import token_hex
from time import monotonic, time
from typing import Any, NoReturn, Unpack
from weakref import WeakSet

from channels.exceptions import ChannelFull, MessageTooLarge  # type: ignore[import-untyped]  # it ships no types
from channels.layers import BaseChannelLayer  # type: ignore[import-untyped]

from zmqcluster.bus.asynchronous import AsyncBus
from zmqcluster.bus.blocking import Bus
from zmqcluster.bus.lifecycle.own_node import BusOptions
from zmqcluster.errors import ClusterError, ConfigError, NoConnectionError, NoMember, Overloaded, UsageError
from zmqcluster.network.wire.msgpack_codec import pack_plain, unpack_trusted

__all__ = ["ChannelLayer"]

log = logging.getLogger("zmqcluster.bus")

EVERYONE = "everyone"
OWNER = re.compile(r"[^.]*!")
MESSAGE_BYTES_MAX = 16 * 2**20
BURST_FACTOR = 100  # no round trip paces a sender, so a burst outruns even a fast consumer
READING_S = 2.0  # so long after a ``receive``, its channel still counts as read
TICK_S = 1.0
CONFIRM_S = 10.0
UNCONFIRMED = "only {} of {} processes have confirmed this change of the channel layer; the others may still make it"


class LocalChannel:
    """What one process has of a channel."""

    def __init__(self) -> None:
        self.messages: deque[tuple[float, bytes]] = deque()  # each with the time at which it expires
        self.waiters: list[asyncio.Future[None]] = []
        self.read_s = -inf
        self.forwarded_s = -inf
        self.has_overflowed = False

    def is_read(self) -> bool:
        return bool(self.waiters) or monotonic() - self.read_s < READING_S

    def has_messages(self) -> bool:
        """Drop the expired messages, and return whether any are left."""
        while self.messages and self.messages[0][0] <= monotonic():
            self.messages.popleft()
        return bool(self.messages)


class ChannelLayer(BaseChannelLayer):  # type: ignore[misc]
    """The ``BACKEND`` of ``CHANNEL_LAYERS``. Its ``CONFIG`` takes the limits of Channels, and the settings of a Bus."""

    extensions = ["groups", "flush"]
    ChannelFull = ChannelFull
    MessageTooLarge = MessageTooLarge

    def __init__(
        self,
        scope: str = "channels",
        *,
        expiry: float = 60,
        group_expiry: float = 86_400,
        capacity: int = 100,
        channel_capacity: Mapping[str | re.Pattern[str], int] | None = None,
        **settings: Unpack[BusOptions],
    ) -> None:
        capacities = channel_capacity or {}
        limits = [("expiry", expiry), ("group_expiry", group_expiry), ("capacity", capacity)]
        for name, limit in limits + [("each channel_capacity", each) for each in capacities.values()]:
            if not (isinstance(limit, int | float) and limit > 0):
                raise ConfigError(f"{name} must be a positive number, not {limit!r:.100}")
        super().__init__(expiry, capacity, self.compile_capacities(capacities))
        self.group_expiry = group_expiry
        self.bus = AsyncBus(scope, **settings)
        self._starter = Bus(scope, **settings)
        self._tasks: set[asyncio.Task[None]] = set()
        self._reset()
        _layers.add(self)

    def _reset(self) -> None:
        self._id = f"layer-{token_hex(8)}!"
        self._lock = threading.RLock()
        self._start_lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_listening = False
        self._channels: defaultdict[str, LocalChannel] = defaultdict(LocalChannel)
        self._groups: dict[str, dict[str, float]] = {}  # each member with the time of its join
        self._held: set[str] = set()  # the named channels that may have messages here
        self._served: set[str] = set()
        self._forwards: dict[str, asyncio.Task[None]] = {}
        self._wakeups: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = {}
        self._overflowed: list[str] = []

    # --- the specification of channel layers

    async def new_channel(self, prefix: str = "specific") -> str:
        await self._start(listens=True)
        return f"{prefix}.{self._id}{token_hex(8)}"

    async def send(self, channel: str, message: dict[str, Any]) -> None:
        self.require_valid_channel_name(channel)
        payload = _encode(message)
        owner = _owner_of(channel)
        loop = await self._start()
        if owner is not None and owner != self._id:
            await self.bus.publish(owner, (self._id, "send", channel, payload))
        elif not self._put(channel, payload, self.expiry):
            raise ChannelFull(channel)
        elif owner is None:
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._until_forwarded(channel), loop))

    async def receive(self, channel: str) -> Any:
        while True:
            if not self._is_listening:
                await self._start(listens=True)
            if not self._owns(channel):
                await self._begin_reading(channel)
            with self._lock:
                local = self._channels[channel]
                if local.has_messages():
                    local.read_s = monotonic()
                    return unpack_trusted(local.messages.popleft()[1])
                waiter = asyncio.get_running_loop().create_future()
                local.waiters.append(waiter)
            try:
                await waiter  # it carries no message, so a cancellation loses none
            except BaseException:
                with self._lock, suppress(ValueError):
                    local.waiters.remove(waiter)
                raise

    async def group_add(self, group: str, channel: str) -> None:
        await self._change_group(group, channel, is_member=True)

    async def group_discard(self, group: str, channel: str) -> None:
        await self._change_group(group, channel, is_member=False)

    async def group_send(self, group: str, message: dict[str, Any]) -> None:
        self.require_valid_group_name(group)
        payload = _encode(message)
        await self._start()
        self._deliver_to_group(group, payload)
        await self.bus.publish(EVERYONE, (self._id, "group_send", group, payload))

    async def flush(self) -> None:
        await self._command(EVERYONE, "flush")

    async def close(self) -> None:
        await self.bus.close()

    # --- this process's channels and groups

    def _owns(self, channel: str) -> bool:
        return isinstance(channel, str) and self._id in channel

    def _put(self, channel: str, payload: bytes, expiry_s: float) -> bool:
        """Return False if the channel is full."""
        is_own = self._owns(channel)
        with self._lock:
            local = self._channels[channel]
            if local.has_messages():
                factor = BURST_FACTOR if is_own and local.is_read() else 1
                if len(local.messages) >= self.get_capacity(channel) * factor:
                    return False
            local.messages.append((monotonic() + expiry_s, payload))
            if not is_own:
                self._held.add(channel)
            self._wake(local)
        return True

    def _wake(self, local: LocalChannel) -> None:
        """Under the lock. A loop is woken once for all its waiters, because that takes a system call."""
        while local.waiters:
            local.read_s = monotonic()
            waiter = local.waiters.pop(0)
            loop = waiter.get_loop()
            if loop in self._wakeups:
                self._wakeups[loop].append(waiter)
                continue
            with suppress(RuntimeError):  # that loop is closed
                loop.call_soon_threadsafe(self._resume_waiters, loop)
                self._wakeups[loop] = [waiter]

    def _resume_waiters(self, loop: asyncio.AbstractEventLoop) -> None:
        with self._lock:
            waiters = self._wakeups.pop(loop)
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    def _deliver(self, channel: str, payload: bytes) -> None:
        """Under the lock: ``_put`` for a sender that cannot be told of a full channel."""
        if not self._put(channel, payload, self.expiry) and not self._channels[channel].has_overflowed:
            self._channels[channel].has_overflowed = True
            self._overflowed.append(channel)

    def _deliver_to_group(self, group: str, payload: bytes) -> None:
        if group not in self._groups:
            return
        oldest_s = time() - self.group_expiry
        with self._lock:
            for channel, joined_s in self._groups.get(group, {}).items():
                if joined_s > oldest_s:
                    self._deliver(channel, payload)

    def _set_member(self, group: str, channel: str, joined_s: float | None) -> None:
        with self._lock:
            members = self._groups.setdefault(group, {})
            if joined_s is None:
                members.pop(channel, None)
            else:
                members[channel] = joined_s
            if not members:
                del self._groups[group]

    def _drop_expired(self) -> None:
        oldest_s = time() - self.group_expiry
        with self._lock:
            for channel, local in list(self._channels.items()):
                if not (local.has_messages() or local.is_read()):
                    del self._channels[channel]
            for group, members in list(self._groups.items()):
                for channel in [each for each, joined_s in members.items() if joined_s <= oldest_s]:
                    self._set_member(group, channel, None)

    # --- commands to other processes

    async def _change_group(self, group: str, channel: str, *, is_member: bool) -> None:
        self.require_valid_group_name(group)
        self.require_valid_channel_name(channel)
        joined_s = time() if is_member else None
        if self._owns(channel):
            self._set_member(group, channel, joined_s)
        elif (owner := _owner_of(channel)) or not is_member:
            await self._command(owner or EVERYONE, "set_member", group, channel, joined_s)
        else:
            await self._start(listens=True)
            self._set_member(group, channel, joined_s)
            await self._command(EVERYONE, "take_member", group, channel, joined_s)

    async def _command(self, topic: str, *command: object) -> None:
        """Return when each running layer with that topic has obeyed. Raises TimeoutError; they may still obey."""
        await self._start()
        reply_topic = f"done.{token_hex(8)}"
        async with self.bus.subscribe(reply_topic) as replies:
            layers_count = len(await self.bus.subscribers(topic))
            await self.bus.publish(topic, (self._id, "command", reply_topic, command))
            deadline_s = monotonic() + CONFIRM_S
            replies_count = 0
            while replies_count < layers_count:
                if monotonic() > deadline_s:
                    raise TimeoutError(UNCONFIRMED.format(replies_count, layers_count))
                try:
                    await replies.get(timeout_s=TICK_S)
                    replies_count += 1
                except TimeoutError:  # one may have ended
                    layers_count = min(layers_count, len(await self.bus.subscribers(topic)))

    def _obey(self, sender: str, command: tuple[Any, ...]) -> None:
        with self._lock:
            match command:
                case ("set_member", group, channel, joined_s):
                    self._set_member(group, channel, joined_s)
                case ("take_member", group, channel, joined_s):
                    # Of two layers that add a named channel at once, exactly one keeps it.
                    if (self._groups.get(group, {}).get(channel, inf), self._id) < (joined_s, sender):
                        self._set_member(group, channel, None)
                case ("flush",):
                    self._groups.clear()
                    for local in self._channels.values():
                        local.messages.clear()
                        local.read_s = -inf

    # --- named channels

    async def _begin_reading(self, channel: str) -> None:
        self.require_valid_channel_name(channel)
        if _owner_of(channel):
            raise UsageError(f"only the layer whose new_channel() has returned {channel!r} can receive from it")
        loop = await self._start()
        with self._lock:
            self._channels[channel].read_s = monotonic()
            if channel not in self._served:
                self._served.add(channel)
                loop.call_soon_threadsafe(self._spawn, self._serve(channel))

    async def _serve(self, channel: str) -> None:
        """Take messages while the channel is read. The subscription only lets senders see that without a timeout."""

        async def take(payload: bytes, expiry_s: float) -> bool:
            with self._lock:
                return self._channels[channel].is_read() and self._put(channel, payload, expiry_s)

        service = await self.bus.serve(_address_of(channel), take)
        async with self.bus.subscribe(_address_of(channel), on_lagged=lambda _: None):
            while True:
                await asyncio.sleep(TICK_S)
                with self._lock:
                    if not self._channels[channel].is_read():
                        self._served.discard(channel)
                        break
        await service.stop()

    def _forwarding(self, channel: str) -> asyncio.Task[None]:
        if channel not in self._forwards:
            self._forwards[channel] = self._spawn(self._forward(channel))
        return self._forwards[channel]

    async def _until_forwarded(self, channel: str) -> None:
        await asyncio.shield(self._forwarding(channel))

    async def _forward(self, channel: str) -> None:
        try:
            while await self._forward_one(channel):
                pass
            if channel in self._held:
                await self._start(listens=True)  # for the next tries, and to hear of a flush
        finally:
            del self._forwards[channel]

    async def _forward_one(self, channel: str) -> bool:
        """Return whether to go on with the next message."""
        with self._lock:
            local = self._channels[channel]
            if not local.has_messages():
                self._held.discard(channel)
                return False
        address = _address_of(channel)
        had_reader = monotonic() - local.forwarded_s < TICK_S
        if channel in self._served or not (had_reader or await self.bus.subscribers(address)):
            return False
        with self._lock:
            if channel in self._served or not local.has_messages():
                return True
            expires_s, payload = local.messages.popleft()
        try:
            is_taken = await self.bus.request(address, payload, expires_s - monotonic())
        except (NoMember, Overloaded):
            is_taken = False
        except ClusterError as error:
            log.warning("a message to the channel %r may be lost, and is not sent again: %s", channel, error)
            return False
        if is_taken:
            local.forwarded_s = monotonic()
            return True
        with self._lock:
            self._channels[channel].messages.appendleft((expires_s, payload))
            self._wake(self._channels[channel])
        return False

    # --- the tasks on the node's loop

    async def _start(self, *, listens: bool = False) -> asyncio.AbstractEventLoop:
        """Return the node's loop. A process that only sends does not listen, and so gets no traffic."""
        if not self._has_started(listens):
            await asyncio.to_thread(self._start_in_thread, listens)
        assert self._loop is not None
        return self._loop

    def _has_started(self, listens: bool) -> bool:
        return self._loop is not None and not self._loop.is_closed() and (self._is_listening or not listens)

    def _start_in_thread(self, listens: bool) -> None:
        """A blocking Bus starts a node that outlives the caller's loop, and runs an async service on that node."""
        loops = []

        async def find_loop() -> None:
            loops.append(asyncio.get_running_loop())

        with self._start_lock:
            if not self._has_started(listens):
                with self._starter as starter:
                    starter.serve(self._id, find_loop)
                    starter.request(self._id, timeout_s=None)
                    Context().run(asyncio.run_coroutine_threadsafe, self._open(listens), loops[0]).result()

    async def _open(self, listens: bool) -> None:
        if listens:
            subscribed = asyncio.get_running_loop().create_future()
            listening = self._spawn(self._listen(subscribed))
            await asyncio.wait([subscribed, listening], return_when=asyncio.FIRST_COMPLETED)
            if listening.done():
                listening.result()
        else:
            async with self.bus.subscribe(self._id):
                pass  # this first use opens the Bus, which then keeps the starter's node
        self._loop = asyncio.get_running_loop()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work, context=Context())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _listen(self, subscribed: asyncio.Future[None]) -> None:
        async with self.bus.subscribe([EVERYONE, self._id]) as messages:
            self._is_listening = True
            subscribed.set_result(None)
            self._spawn(self._tick())
            try:
                async for message in messages:
                    sender, kind, name, content = message.value
                    if kind == "group_send" and sender != self._id:
                        self._deliver_to_group(name, content)
                    elif kind == "send":
                        with self._lock:
                            self._deliver(name, content)
                    elif kind == "command":
                        self._obey(sender, content)
                        await self.bus.publish(name, None)
            except NoConnectionError as error:  # as at the exit. The next ``receive`` starts again, or raises
                log.debug("the channel layer has lost its node: %s", error)
            finally:
                self._on_bus_ended()

    async def _tick(self) -> None:
        swept_s = monotonic()
        while True:
            await asyncio.sleep(TICK_S)
            for channel in self._held.copy():
                self._forwarding(channel)
            with self._lock:
                full = self._overflowed
                self._overflowed = []
            if full:
                log.warning("%d channels, such as %r, are over capacity and lose messages", len(full), full[0])
            if monotonic() - swept_s > self.expiry:
                swept_s = monotonic()
                self._drop_expired()

    def _on_bus_ended(self) -> None:
        self._is_listening = False
        for task in self._tasks - {asyncio.current_task()}:
            if task.get_loop() is self._loop:  # the others are those of the parent of a fork
                task.cancel()
        with self._lock:
            self._served.clear()
            for local in self._channels.values():
                self._wake(local)
            held = {channel: self._channels[channel] for channel in sorted(self._held)}
            unread = {channel: len(local.messages) for channel, local in held.items() if local.has_messages()}
        if unread:
            log.warning("the channel layer ends with %d unread messages: %.500r", sum(unread.values()), unread)


def _owner_of(channel: str) -> str | None:
    found = OWNER.search(channel)
    return found[0] if found else None


def _address_of(channel: str) -> str:
    """Return the topic and the service of a named channel. Its dots could make empty tokens."""
    return f"named.{channel.replace('.', ':')}"


def _encode(message: dict[str, Any]) -> bytes:
    if not isinstance(message, dict):
        raise TypeError(f"a message is a dict, not {type(message).__name__}")
    payload = pack_plain(message, _refuse_value)
    if len(payload) > MESSAGE_BYTES_MAX:
        raise MessageTooLarge(f"the message has {len(payload)} bytes, but at most {MESSAGE_BYTES_MAX} are allowed")
    return payload


def _refuse_value(value: object) -> NoReturn:
    raise TypeError(f"a channel layer cannot send this {type(value).__name__}: convert it, for example to a str")


def _after_fork() -> None:
    for layer in _layers:
        layer._reset()


_layers: WeakSet[ChannelLayer] = WeakSet()
os.register_at_fork(after_in_child=_after_fork)
