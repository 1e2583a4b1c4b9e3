"""Store in the memory of the nodes: ``zc.run(main, store="copies")``. Runs ``ReplicatedCopies`` on a node.

    writer ──load, save──> CopiesStore ──> core ──effects──┬─> the process of the peer's store
    peers, NodeUp, NodeDown ──> process ────┘              └─> the answer to the state writer

The process runs from the start of the node, so that nodes without durable servers hold copies too. It exits when the
writer has closed the store and the other nodes hold what this one had.
"""

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Protocol

from zmqcluster.core import LocalMessage, Scheduler, message, never_pause, receive
from zmqcluster.errors import StateUnreachable
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.core_driver import CoreDriver, Tick
from zmqcluster.network.protocol.effects import Effect
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.network.protocol.session.handshake import COPIES, Terms
from zmqcluster.network.protocol.session.nodedown_reasons import LEFT
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.stores.copies.protocol.copy_quorum import CopyLimits
from zmqcluster.stores.copies.protocol.copy_table import TOMBSTONE_MS
from zmqcluster.stores.copies.protocol.replicated_copies import ReplicatedCopies
from zmqcluster.stores.copies.protocol.rows import REVISION, ROWS_MAX, STATE, VERSION, Row, count_for_message
from zmqcluster.stores.store import Change, Key, Saved
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.durable")

NAME = "zmqcluster.copies"  # of the process, on each node
IDENTITY = "copies in the memory of the nodes"
JOIN_S_MAX = 3.0  # from the start of a node; less than the default timeout of a call, so that a first node answers it
JOIN_CHECK_S = 0.02
ALONE = (
    "%r: this node has not reached the nodes of its topologies, and works alone. If they are running, their states "
    "may later replace its changes. To wait for them, `await zc.joined(1, 30)` before the workers start"
)


class Peers(Protocol):
    """What the store needs of its ``Node``."""

    timing: Timing

    def terms(self, node: str) -> Terms | None: ...

    def disconnect(self, node: str) -> bool: ...


@message(tag="copies.message")
@dataclass(frozen=True, slots=True)
class CopiesMessage:
    """``content`` from the store on ``node``."""

    node: str
    content: Any


class PendingCopyRequest:
    """The ``ref`` of a request to the core: its reply completes ``future``."""

    def __init__(self) -> None:
        self.future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    def reply(self, value: Any) -> None:
        if self.future.done():
            return  # the requesting process was killed
        if isinstance(value, Exception):
            self.future.set_exception(value)
        else:
            self.future.set_result(value)


class DrainBarrier(LocalMessage):
    """Sets ``passed`` when the process has handled all messages before it."""

    def __init__(self) -> None:
        self.passed = asyncio.Event()


class Closed(LocalMessage):
    """The state writer of this node has exited."""


class CopiesStore(CoreDriver):
    """The store of the node ``name``, which is alone before ``start``. A hidden node holds no copies itself."""

    is_in_cluster = True
    unconfirmed_s = TOMBSTONE_MS / 2000  # copies are also lost with their nodes, and an instance then restores them

    _log = log
    _envelope = CopiesMessage
    _name = NAME
    _core: ReplicatedCopies

    def __init__(self, name: str, *, is_hidden: bool = False) -> None:
        self._is_hidden = is_hidden
        self._core = ReplicatedCopies(name, is_holder=not is_hidden)
        self._epoch_s = 0.0
        self._peers: Peers | None = None  # None before ``start``
        self._is_in_use = False
        self._join_until_s: float | None = None  # None unless requests may have to wait for the cluster
        self._unreachable_logged = RateLimit()

    def __repr__(self) -> str:
        return "'copies'"

    @property
    def is_settled(self) -> bool:
        """Whether each state has its two copies, as far as this node knows."""
        return self._core.is_settled

    async def check_reachable(self, key: Key, timeout_s: float) -> None:
        """Raise ``StateUnreachable`` if only lost nodes may have the state. It asks no node unless some were lost."""
        if self._core.client.may_be_unreachable(key):
            with suppress(OSError):  # the state writer gets the same error, and reports it to the callers
                await asyncio.wait_for(self.load([key]), timeout_s)

    # --- requests of the state writer

    async def identity(self) -> str:
        self._is_in_use = True
        return IDENTITY

    async def load(self, keys: list[Key]) -> list[Saved]:
        found = []
        for each in await self.load_each(keys):
            if isinstance(each, StateUnreachable):
                raise each
            found.append(each)
        return found

    async def load_each(self, keys: list[Key]) -> list[Saved | StateUnreachable]:
        """Return what ``load`` does, with an error in place of each state that only lost nodes may have."""
        rows: list[Row | StateUnreachable] = []
        for first in range(0, len(keys), ROWS_MAX):
            part = [(kind, name) for kind, name in keys[first : first + ROWS_MAX]]
            rows += await self._ask(self._core.client.load, part)
        error = next((row for row in rows if isinstance(row, StateUnreachable)), None)
        if error is not None and self._unreachable_logged.allows(error.nodes, self.now_ms()):
            log.warning("%r: some servers cannot start. %s", self, error)
        return [row if isinstance(row, StateUnreachable) else _saved(row) for row in rows]

    async def save(self, changes: list[Change]) -> list[bool | None]:
        return await self._ask_in_parts(self._core.client.save, changes)

    async def check(self, changes: list[Change]) -> list[bool | None]:
        if self._peers is not None and self._scheduler.is_alive(self._me):
            barrier = DrainBarrier()  # the caller may have received a NodeUp or NodeDown before this store's process
            self._scheduler.deliver(self._me, barrier)
            await barrier.passed.wait()
        return await self._ask_in_parts(self._core.client.check, changes)

    async def due(self, kind: str, until_ms: int) -> AsyncIterator[str]:
        last = (0, "")
        while alarms := await self._ask(self._core.client.due, kind, until_ms, last):
            for _, name in alarms:
                yield name
            last = alarms[-1]

    async def states(self, kind: str, after: str = "") -> AsyncIterator[tuple[str, Saved]]:
        next_name: str | None = after
        while next_name is not None:
            rows, next_name = await self._ask(self._core.client.next_rows, kind, next_name)
            for row in rows:
                yield row[1], _saved(row)

    async def close(self) -> None:
        self._is_in_use = False
        if self._peers is not None:
            self._scheduler.deliver(self._me, Closed())

    async def _ask_in_parts(self, request: Callable[..., list[Effect]], changes: list[Change]) -> list[bool | None]:
        answers: list[bool | None] = []
        while len(answers) < len(changes):
            part = changes[len(answers) : len(answers) + ROWS_MAX]
            part = part[: count_for_message(part, Change._fields.index("state"))]
            answers += await self._ask(request, part)
        return answers

    async def _ask(self, request: Callable[..., list[Effect]], *arguments: Any) -> Any:
        if self._is_hidden and not self._core.has_peers:
            raise OSError('no node with store="copies" is connected')
        if self._join_until_s is not None:
            await self._wait_for_cluster()
        pending = PendingCopyRequest()
        self.perform(request(pending, *arguments, self.now_ms()))
        return await pending.future

    async def _wait_for_cluster(self) -> None:
        """A node that has not joined would start servers from their defaults, and later lose their changes."""
        loop = self._scheduler.loop
        while self._join_until_s is not None and self._may_find_nodes():
            if loop.time() >= self._join_until_s:
                log.warning(ALONE, self)
                break
            await asyncio.sleep(JOIN_CHECK_S)
        self._join_until_s = None

    # --- the process

    def start(self, scheduler: Scheduler, peers: Peers, may_find_nodes: Callable[[], bool] = lambda: False) -> Pid:
        """Start the process; return its pid, which must receive NodeUp and NodeDown from the first session on."""
        self._scheduler, self._peers = scheduler, peers
        self._may_find_nodes, self._join_until_s = may_find_nodes, scheduler.loop.time() + JOIN_S_MAX
        timing = peers.timing
        limits = CopyLimits(timing.silence_ms - 2 * timing.beat_ms, 2 * timing.silence_ms, timing.hung_ms)
        self._core = ReplicatedCopies(scheduler.node, scheduler.incarnation, limits, is_holder=not self._is_hidden)
        pid: Pid = scheduler.spawn(self._run(), name=NAME)
        self._me = pid
        return pid

    async def _run(self) -> None:
        never_pause()
        try:
            while True:
                self._handle(await receive())
        finally:
            self._join_until_s = None
            self.perform(self._core.leave(self.now_ms()))
            while self._is_in_use or not self._core.has_left:
                self._handle(await receive())
            self.perform(self._core.end())

    def _handle(self, message: Any) -> None:
        now_ms = self.now_ms()
        match message:
            case CopiesMessage(peer, content):
                self._on_peer_message(peer, content, now_ms)
            case NodeUp(peer, node_type) if COPIES in self._capabilities(peer):
                is_holder = node_type == "visible"
                self.perform(self._core.on_node_up(peer, now_ms, is_holder=is_holder))
                if is_holder:
                    self._join_until_s = None
            case NodeDown(peer, reason):
                self.perform(self._core.on_node_down(peer, now_ms, has_left=reason == LEFT))
            case DrainBarrier():
                message.passed.set()
            case Tick():
                self._on_tick(now_ms)

    def _capabilities(self, peer: str) -> tuple[str, ...]:
        """Return the capabilities of the session. A node with another store lacks ``COPIES``."""
        terms = None if self._peers is None else self._peers.terms(peer)
        return () if terms is None else terms.capabilities

    def perform(self, effects: list[Effect]) -> None:
        super().perform(effects)
        if self._peers is not None:
            self._set_timer()

    def _disconnect(self, peer: str) -> None:
        if self._peers is not None:
            self._peers.disconnect(peer)

    def now_ms(self) -> int:
        """Return the wall clock time, or a simulation's time. It never goes back, and jumps after a suspension."""
        loop = asyncio.get_running_loop() if self._peers is None else self._scheduler.loop
        if not getattr(loop, "is_virtual", False):
            self._epoch_s = max(self._epoch_s, time.time() - loop.time())
        return int((self._epoch_s + loop.time()) * 1000)


def _saved(row: Row) -> Saved:
    return Saved(row[REVISION], row[VERSION], row[STATE])
