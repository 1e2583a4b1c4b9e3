"""``ChannelLayer``: a channel layer of Django Channels, on the Bus.

A channel of ``new_channel`` has an *owner*: the layer whose id is in its name. That keeps its messages and its groups,
so a join needs no traffic. An owner has one subscription, to its id and to ``EVERYONE``, which keeps a sender's order.

Any other channel is *named*. Its messages wait in their sender, which forwards each by a request when a process reads
that channel. ``send`` waits only briefly for that handover, and the close of the Bus waits for the rest. A named
channel's membership of a group is kept by the layer that has last added it.

Callers have any thread, and often an event loop for one call. So the layer's tasks run on the loop of the node, and
``_lock`` guards the channels, the groups and the table of tasks.
"""

import asyncio
import logging
import re
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from math import inf
from secrets import token_hex
from time import monotonic, time
from typing import Any, NoReturn, Unpack

from channels.exceptions import ChannelFull, MessageTooLarge  # type: ignore[import-untyped]  # it ships no types
from channels.layers import BaseChannelLayer  # type: ignore[import-untyped]

from zmqcluster.bus.asynchronous import AsyncBus, attachment_of, use_across_loops
from zmqcluster.bus.lifecycle.own_node import BusOptions
from zmqcluster.bus.services.servers import Services
from zmqcluster.bus.subscriptions.backlog import BACKLOG_MAX
from zmqcluster.errors import ClusterError, ConfigError, NoConnectionError, NoMember, Overloaded, UsageError
from zmqcluster.network.wire.msgpack_codec import pack_plain, unpack_trusted
from zmqcluster.program.host.futures import SharedFuture, settle
from zmqcluster.program.host.node_host import HOST
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.support.forks import reset_in_child

log = logging.getLogger("zmqcluster.bus")

EVERYONE = "everyone"
OWNER = re.compile(r"[^.]*!")
MESSAGE_BYTES_MAX = 16 * 2**20
BURST_FACTOR = 100  # no round trip paces a sender, so a burst outruns even a fast consumer
READING_S = 2.0  # so long after a ``receive``, its channel still counts as read
TICK_S = 1.0
HANDOVER_S = 0.5  # ``send`` waits so long for a reader, which paces a burst, and then no more until that one answers
SWEEP_S = 60.0
CONFIRM_S = 10.0
UNCONFIRMED = "only {} of {} processes have confirmed this change of the channel layer; the others may still make it"
NO_SCOPE = (
    "the channel layer needs a scope, which keeps your projects from getting each other's messages. In CHANNEL_LAYERS, "
    'add "CONFIG": {"scope": "myproject"} beside "BACKEND"'
)
EXPIRED = "%d messages to the channel %r have expired, because no process has read them in time"

Work = Callable[[str, Future[None]], Coroutine[Any, Any, None]]  # it gets a name, and may report that it is ready


class LocalChannel:
    """What one process has of a channel."""

    def __init__(self) -> None:
        self.messages: deque[tuple[float, bytes]] = deque()  # each with the time at which it expires
        self.waiters: list[asyncio.Future[None]] = []
        self.read_s = -inf
        self.forwarded_s = -inf
        self.handover: asyncio.Timeout | None = None  # while a message is on its way to a reader. A flush ends it
        self.is_slow = False  # a ``send`` has given up waiting for the current handover
        self.has_overflowed = False
        self.expired_count = 0

    def is_read(self) -> bool:
        return bool(self.waiters) or monotonic() - self.read_s < READING_S

    def unread_count(self) -> int:
        return len(self.messages) + self.expired_count + (self.handover is not None)

    def has_messages(self) -> bool:
        """Drop the expired messages, and return whether any are left."""
        while self.messages and self.messages[0][0] <= monotonic():
            self.messages.popleft()
            self.expired_count += 1
        return bool(self.messages)


class ChannelLayer(BaseChannelLayer):  # type: ignore[misc]
    """A channel layer for Django Channels that uses a Bus instead of Redis. Requires the extra
    ``zmqcluster[channels]``.

    It implements the channel layer specification, with the extensions ``groups`` and ``flush``. The arguments come from
    ``CONFIG`` in the settings. See docs/integrations/channels.md.

    Example::

        CHANNEL_LAYERS = {
            "default": {"BACKEND": "zmqcluster.adapters.channels.ChannelLayer", "CONFIG": {"scope": "shop"}},
        }

    Args:
        scope: Required. The name of your project. Processes with the same scope share their channels and groups.
        expiry: Time after which an unread message is dropped, in seconds. Defaults to 60.
        group_expiry: Time after its last ``group_add`` at which a channel is removed from a group, in seconds. Defaults
            to one day.
        capacity: Maximum number of unread messages for each channel in one process. Defaults to 100.
        channel_capacity: A dict that overrides ``capacity`` for the channels whose names match a pattern.
        **settings: Further arguments of ``zc.Bus``, such as ``name`` and ``topologies``.
    Attributes:
        bus: The ``AsyncBus`` that the layer uses.
    Raises:
        ConfigError: The scope is missing, a limit is not a positive number, or a setting is invalid.
    """

    extensions = ["groups", "flush"]
    ChannelFull = ChannelFull
    MessageTooLarge = MessageTooLarge

    def __init__(
        self,
        scope: str | None = None,
        *,
        expiry: float = 60,
        group_expiry: float = 86_400,
        capacity: int = 100,
        channel_capacity: Mapping[str | re.Pattern[str], int] | None = None,
        **settings: Unpack[BusOptions],
    ) -> None:
        if scope is None:
            raise ConfigError(NO_SCOPE)
        capacities = dict(channel_capacity or {})
        limits = [("expiry", expiry), ("group_expiry", group_expiry), ("capacity", capacity)]
        for name, limit in limits + [("each channel_capacity", each) for each in capacities.values()]:
            if not (isinstance(limit, int | float) and limit > 0):
                raise ConfigError(f"{name} must be a positive number, not {limit!r:.100}")
        compiled = self.compile_capacities(capacities)
        super().__init__(expiry, capacity, compiled)  # pyright: ignore[reportArgumentType]  # its stubs are too narrow
        self.group_expiry = group_expiry
        self.bus = AsyncBus(scope, **settings)
        use_across_loops(self.bus)
        self._reset()
        reset_in_child(self._reset)

    def _reset(self) -> None:
        self._id = f"layer-{token_hex(8)}!"
        self._lock = threading.RLock()
        self._tasks: dict[tuple[Work, str], Future[None]] = {}  # those that run, each with its readiness
        self._channels: defaultdict[str, LocalChannel] = defaultdict(LocalChannel)
        self._groups: dict[str, dict[str, float]] = {}  # each member with the time of its join
        self._held: set[str] = set()  # the named channels that may have messages here
        self._wakeups: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = {}
        self._overflowed: list[str] = []

    # --- the specification of channel layers

    async def new_channel(self, prefix: str = "specific") -> str:
        await self._until_ready(self._listen, EVERYONE)
        return f"{prefix}.{self._id}{token_hex(8)}"

    async def send(self, channel: str, message: dict[str, Any]) -> None:
        self.require_valid_channel_name(channel)
        payload = _encode(message)
        owner = _owner_of(channel)
        await attachment_of(self.bus)  # a Bus that cannot start raises before the message is kept
        if owner is not None and owner != self._id:
            await self.bus.publish(owner, (self._id, "send", channel, payload))
        elif not self._put(channel, payload, self.expiry):
            raise ChannelFull(channel)
        elif owner is None:
            await self._hand_over(channel)

    async def receive(self, channel: str) -> Any:
        needed: list[tuple[Work, str]] = [(self._listen, EVERYONE)]
        if not self._owns(channel) or channel.endswith("!"):
            self.require_valid_channel_name(channel)
            if _owner_of(channel):
                raise UsageError(f"cannot receive from {channel!r}: this layer's new_channel() has not returned that")
            needed.append((self._serve, channel))
        while True:
            for work, name in needed:
                if (work, name) not in self._tasks:  # one that is still starting wakes this channel if it fails
                    await self._until_ready(work, name)
            with self._lock:
                local = self._channels[channel]
                if local.has_messages():
                    local.read_s = monotonic()
                    return unpack_trusted(local.messages.popleft()[1])
                if not all(task in self._tasks for task in needed):  # one has just ended, and would not wake it
                    continue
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
        await attachment_of(self.bus)
        self._deliver_to_group(group, payload)
        await self.bus.publish(EVERYONE, (self._id, "group_send", group, payload))

    async def flush(self) -> None:
        await self._command(EVERYONE, "flush")

    async def close(self) -> None:
        """Close the layer's Bus gracefully. Raises the same errors as ``AsyncBus.close``."""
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
                if not (local.has_messages() or local.is_read() or channel in self._held):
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
            await self._until_ready(self._listen, EVERYONE)
            self._set_member(group, channel, joined_s)
            await self._command(EVERYONE, "take_member", group, channel, joined_s)

    async def _command(self, topic: str, *command: object) -> None:
        """Return when each running layer with that topic has obeyed. Raises TimeoutError; they may still obey."""
        reply_topic = f"done.{token_hex(8)}"
        async with self.bus.subscribe(reply_topic, backlog_max=BACKLOG_MAX) as replies:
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
                        if local.handover is not None and not local.handover.expired():
                            local.handover.reschedule(0)

    # --- named channels

    async def _serve(self, channel: str, ready: Future[None]) -> None:
        """Take messages while the channel is read. The subscription only lets senders see that without a timeout."""

        async def take(payload: bytes, expiry_s: float) -> bool:
            with self._lock:
                return self._channels[channel].is_read() and self._put(channel, payload, expiry_s)

        with self._lock:
            self._channels[channel].read_s = monotonic()
        service = await self.bus.serve(_address_of(channel), take)
        try:
            async with self.bus.subscribe(_address_of(channel), backlog_max=BACKLOG_MAX, on_lagged=lambda _: None):
                settle(ready)
                is_read = True
                while is_read:
                    await asyncio.sleep(TICK_S)
                    with self._lock:
                        is_read = self._channels[channel].is_read()
        finally:
            await service.stop()

    async def _hand_over(self, channel: str) -> None:
        """Start to forward a named channel's messages, and wait for that unless the reader is slow."""
        portal = (await attachment_of(self.bus)).portal
        forwarded = await self._start(self._forward, channel)
        with self._lock:
            local = self._channels[channel]
        if not local.is_slow and await portal.until_done(forwarded, HANDOVER_S):
            forwarded.result()
        else:
            local.is_slow = not forwarded.done()
            await self._until_ready(self._listen, EVERYONE)  # to hear of a flush

    async def _forward(self, channel: str, _: Future[None]) -> None:
        """It is ready only at its end."""
        (await attachment_of(self.bus)).endpoint.before_close.add(self._finish_forwarding)
        goes_on = True
        while goes_on:
            goes_on = await self._forward_one(channel)
            with self._lock:
                self._channels[channel].is_slow = False
        if channel in self._held:
            await self._until_ready(self._listen, EVERYONE)  # for the next tries, and to hear of a flush

    async def _forward_one(self, channel: str) -> bool:
        """Return whether to go on with the next message."""
        with self._lock:
            local = self._channels[channel]
            has_messages = local.has_messages()
            expired_count = local.expired_count
            local.expired_count = 0
            if not has_messages:
                self._held.discard(channel)
                self._tasks.pop((self._forward, channel), None)  # from now on, a ``send`` needs another task
        if expired_count:
            log.warning(EXPIRED, expired_count, channel)
        if not has_messages or (self._serve, channel) in self._tasks:
            return False
        address = _address_of(channel)
        had_reader = monotonic() - local.forwarded_s < TICK_S
        if not (had_reader or await self.bus.subscribers(address)):
            return False
        with self._lock:
            if (self._serve, channel) in self._tasks or not local.has_messages():
                return True
            expires_s, payload = local.messages.popleft()
        began_s = monotonic()
        try:
            left_s = max(0.0, expires_s - began_s)
            async with asyncio.timeout(None) as local.handover:
                is_taken = await self.bus.request(address, payload, left_s, timeout_s=left_s)
        except (NoMember, Overloaded):
            is_taken = False
        except ClusterError as error:
            log.warning("a message to the channel %r may be lost, and is not sent again: %s", channel, error)
            return False
        except TimeoutError:  # it was flushed
            return True
        finally:
            local.handover = None
        if is_taken:
            local.forwarded_s = monotonic()
            return True
        with self._lock:
            self._channels[channel].messages.appendleft((expires_s, payload))
            self._wake(self._channels[channel])
        if monotonic() - began_s < HANDOVER_S:
            return False
        await asyncio.sleep(TICK_S)  # the reader was too busy to call ``receive``, so a close waits for one more try
        return True

    async def _finish_forwarding(self, limit_s: float) -> None:
        """Before the Bus closes: give slow readers time to take their messages."""
        await wait_until(lambda: all(work != self._forward for work, _ in self._tasks.copy()), limit_s)

    async def _retry_held(self) -> None:
        """Forward to the channels that have a reader now, and log what has expired. Unread channels cost no traffic."""
        if not self._held:
            return
        caller = (await attachment_of(self.bus)).endpoint.start_services(Services).caller
        await caller.track_instances()
        for channel in self._held.copy():
            with self._lock:
                local = self._channels[channel]
                has_ended = not local.has_messages() or local.expired_count > 0
            if has_ended or caller.has_instances(_address_of(channel)):
                await self._start(self._forward, channel)

    # --- the tasks on the node's loop

    async def _start(self, work: Work, name: str) -> Future[None]:
        """Start a task unless it runs, and return its readiness. It ends with the Bus at the latest."""
        portal = (await attachment_of(self.bus)).portal
        with self._lock:
            if (work, name) in self._tasks:
                return self._tasks[work, name]
            ready: Future[None] = SharedFuture()
            ended = portal.submit(partial(work, name, ready))
            self._tasks[work, name] = ready
        ended.add_done_callback(partial(self._on_task_ended, work, name, ready))
        return ready

    async def _until_ready(self, work: Work, name: str) -> None:
        """Raises the error of a task that fails before it is ready. The next call tries again."""
        ready = self._tasks.get((work, name)) or await self._start(work, name)
        if not ready.done():
            await (await attachment_of(self.bus)).portal.until_done(ready)
        ready.result()

    def _on_task_ended(self, work: Work, name: str, ready: Future[None], ended: Future[None]) -> None:
        """Wake each ``receive`` that needs the task, to start it again or raise. At the exit, they just stay."""
        with self._lock:
            if self._tasks.get((work, name)) is ready:
                del self._tasks[work, name]
            if not HOST.is_exiting:
                for local in self._channels.values() if work == self._listen else [self._channels[name]]:
                    self._wake(local)
        error = ended.exception()
        if not isinstance(error, NoConnectionError | UsageError | None):  # those say that the Bus has ended
            log.error("a task of the channel layer has failed, so messages may be lost", exc_info=error)
        settle(ready, error=error)

    async def _listen(self, topic: str, ready: Future[None]) -> None:
        """A process that only sends does not listen, and so gets no traffic."""
        async with self.bus.subscribe([topic, self._id], backlog_max=BACKLOG_MAX) as messages:
            (await attachment_of(self.bus)).portal.call_at_end(self._log_unread)
            await self._start(self._tick, topic)
            settle(ready)
            async for message in messages:
                match message.value:
                    case (sender, "group_send", group, payload):
                        if sender != self._id:
                            self._deliver_to_group(group, payload)
                    case (_, "send", channel, payload):
                        with self._lock:
                            self._deliver(channel, payload)
                    case (sender, "command", reply_topic, command):
                        self._obey(sender, command)
                        await self.bus.publish(reply_topic, None)
                    case _:
                        log.warning("the channel layer ignores a foreign message: give it a scope of its own")

    async def _tick(self, *_: object) -> None:
        swept_s = monotonic()
        while True:
            await asyncio.sleep(TICK_S)
            await self._retry_held()
            with self._lock:
                full = self._overflowed
                self._overflowed = []
            if full:
                log.warning("%d channels, such as %r, are over capacity and lose messages", len(full), full[0])
            if monotonic() - swept_s > SWEEP_S:
                swept_s = monotonic()
                self._drop_expired()

    def _log_unread(self) -> None:
        with self._lock:
            held = {channel: self._channels[channel] for channel in sorted(self._held)}
            counts = {channel: local.unread_count() for channel, local in held.items()}
        unread = {channel: count for channel, count in counts.items() if count}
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
