"""Bell: tells the workers of one kind that their inboxes have letters, and starts them if they sleep.

    a hint ──> is not due yet ──> a timer, or the scan
       ├──> the worker runs here ──> ``ring``; when it exits, its inbox is checked once more
       ├──> it or its shard runs on another node ──> that node's bell, in one message for each turn of the event loop
       ├──> it sleeps ──> it is started
       └──> this node cannot start it ──> a peer that can, see relay.py

A hint is a name and a time, never the message, so it may be lost or repeated: the scan finds every letter that is due.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.cluster.workers.mail.inbox_scan import InboxScan
from zmqcluster.cluster.workers.mail.relay import PREFIX, Relay, is_connected
from zmqcluster.cluster.workers.route import MAYBE_DONE, NOT_DONE, PAUSES_S
from zmqcluster.cluster.workers.starter import WorkerStarter
from zmqcluster.core import at_end, current_scheduler, hash64
from zmqcluster.errors import ClusterError, LinkBusy, NoQuorum, Overloaded, UsageError
from zmqcluster.ids import Pid
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.mail.posting import BELL, ring
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import send
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.row_store import InboxRange, Letter, Page
from zmqcluster.stores.store import Key

__all__ = ["BELLS", "Bell", "Host", "bell_of"]

log = logging.getLogger("zmqcluster.cluster")

BELLS: NodeKey[dict[str, Bell]] = NodeKey("workers.bells")  # by kind
HINTS_MAX = 100_000  # that wait for the next turn, and that wait for a start; further ones are left to the scan
HINTS_AT_ONCE = 1_000  # in one turn of the event loop
STARTS_MAX = 256  # concurrent starts
TIMERS_MAX = 10_000
TIMER_S_MAX = 60.0  # a letter with a longer delay is left to the scan
DETOUR_PAUSE_S = 0.01  # before a hint follows a worker that has left: the registries of two nodes may disagree
NOT_STARTED = "Workers of %r: letters wait in the store, because %r does not start: %s"


class Host(NamedTuple):
    """The parts of the ``Workers`` that run on this node."""

    names: ClusterRegistry
    supervisor: ClusterSupervisor
    starter: WorkerStarter


def bell_of(kind: str) -> Bell:
    """Return this node's bell for a kind, whether or not the node runs its workers."""
    node_local = current_scheduler().node_local
    try:
        return node_local[BELLS][kind]
    except KeyError:
        node_local[BELL] = _on_letter
        return node_local.setdefault(BELLS, {}).setdefault(kind, Bell(kind))


def _on_letter(to: Key, due_ms: int | None) -> None:
    bell = bell_of(to.kind)
    if due_ms is None:
        bell.parked_count += 1
    else:
        bell.hint(to.name, due_ms)


class Bell:
    """The hints of one node for one kind.

    Attributes:
        host: None unless the ``Workers`` run on this node.
        has_workers: whether they run here, or ever did.
        sent_count, parked_count: letters to this kind whose sending, or parking, this node has committed.
    """

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.host: Host | None = None
        self.has_workers = False
        self.sent_count = self.parked_count = 0
        self.scan = InboxScan(kind, self._on_scanned)
        self._scheduler = current_scheduler()
        self._relay = Relay(kind)
        self._hints: dict[str, int] = {}  # by name, the latest time: a node whose clock is behind waits for it
        self._timers: set[tuple[str, int]] = set()
        self._unstarted: dict[str, int] = {}  # hints that wait for one of the STARTS_MAX places
        self._starting: dict[str, int] = {}
        self._failed: set[str] = set()  # not started again before the next scan
        self._logged: set[str] = set()  # the warnings that are not repeated until a scan finds no letter

    @property
    def _has_ended(self) -> bool:
        """A node that stops ends its processes first, and leaves the cluster later."""
        return self._scheduler.has_left or not self._scheduler.process_count

    def on_sent(self) -> None:
        self.sent_count += 1

    # --- hints

    def hint(self, name: str, due_ms: int = 0) -> None:
        """Have the worker read its inbox at ``due_ms``, which is a Unix time."""
        if due_ms and (delay_ms := due_ms - wall_clock().unix_ms()) > 0:
            if delay_ms <= TIMER_S_MAX * 1000 and len(self._timers) < TIMERS_MAX and (name, due_ms) not in self._timers:
                self._timers.add((name, due_ms))
                loop, context = self._scheduler.loop, self._scheduler.context
                loop.call_later((delay_ms + 1) / 1000, self._on_timer, name, due_ms, context=context)
            return
        if not self._hints:
            self._scheduler.loop.call_soon(self._deliver, context=self._scheduler.context)
        _add(self._hints, name, due_ms)

    def on_forwarded(self, hints: dict[str, int]) -> None:
        """According to the registry of another node, these workers or their shards run here."""
        for name, due_ms in hints.items():
            if self._whereis(name)[0] == self._scheduler.node:
                self.hint(name, due_ms)
            else:
                self._follow(name, due_ms)

    def _on_scanned(self, names: list[str]) -> None:
        self._failed.clear()
        if not names:
            self._logged.clear()
        for name in self._own_share(names):
            self.hint(name)

    def _own_share(self, names: list[str]) -> list[str]:
        """Return the names for which this node is responsible: its own, and a share of those that have no node."""
        me = self._scheduler.node
        if not names or self.host is None or is_stopping():
            return []
        try:
            peers = list(filter(is_connected, self.host.supervisor.members()))
        except UsageError:  # the supervisor restarts
            return []

        def is_own(name: str) -> bool:
            if (home := self._whereis(name)[0]) is not None and (home == me or home in peers):
                return home == me
            own = hash64(f"{me} {name}".encode())
            return all(hash64(f"{peer} {name}".encode()) <= own for peer in peers)

        return list(filter(is_own, names))

    def _on_timer(self, name: str, due_ms: int) -> None:
        self._timers.discard((name, due_ms))
        if not self._has_ended:
            self.hint(name, due_ms)

    def _follow(self, name: str, due_ms: int) -> None:
        loop, context = self._scheduler.loop, self._scheduler.context
        loop.call_later(DETOUR_PAUSE_S, self._on_timer, name, due_ms, context=context)

    # --- their delivery

    def _deliver(self) -> None:
        if self._has_ended:
            return
        hints, self._hints = list(self._hints.items()), dict[str, int]()
        for name, due_ms in hints[HINTS_AT_ONCE:]:
            self.hint(name, due_ms)
        forwarded: dict[str, dict[str, int]] = {}
        for name, due_ms in hints[:HINTS_AT_ONCE]:
            home, pid = self._whereis(name)
            if home is not None and home != self._scheduler.node:
                if is_connected(home):
                    forwarded.setdefault(home, {})[name] = due_ms
            elif pid is not None:
                self._ring(name, pid)
            elif self.host is None or is_stopping():
                if home is None:  # else the next node of its shard scans
                    _add(self._relay.hints, name, due_ms)
            elif name not in self._failed:
                _add(self._starting if name in self._starting else self._unstarted, name, due_ms)
        for peer, part in forwarded.items():
            with suppress(LinkBusy):
                send((PREFIX + self.kind, peer), part)
        self._relay.start()
        self._start_next()

    def _whereis(self, name: str) -> tuple[str | None, Pid | None]:
        """Return the node of a worker or of its shard, and the worker if this node knows it."""
        if self.host is None:
            return None, None
        layout = self.host.starter.layout
        try:
            pid = layout.find(name)
            return layout.node_of(name) if pid is None else pid.node, pid
        except UsageError:  # the registry restarts
            return None, None

    def _ring(self, name: str, pid: Pid) -> None:
        if at_end(pid, BELL, partial(self._on_exit, name)):
            ring(pid)
        else:
            self._follow(name, 0)

    def _on_exit(self, name: str, _: Pid) -> None:
        """The worker may have gone to sleep, moved or crashed before it has handled its letters."""
        if self._has_ended:
            return
        writer = current_writer()
        store: Any = writer.store
        first = writer.queries.ask(store.read_mail, InboxRange(Key(self.kind, name), writer.clock.unix_ms(), 1))
        first.add_done_callback(partial(self._on_inbox_checked, name), context=self._scheduler.context)

    def _on_inbox_checked(self, name: str, first: asyncio.Future[Page[Letter]]) -> None:
        if first.exception() is None and first.result().items:  # the state writer has logged an error
            self._follow(name, 0)

    # --- starts

    def _start_next(self) -> None:
        while self._unstarted and len(self._starting) < STARTS_MAX:
            name = next(iter(self._unstarted))
            self._starting[name] = self._unstarted.pop(name)
            self._scheduler.spawn(self._start(name))

    async def _start(self, name: str) -> None:
        try:
            await self._start_with_retries(name)
        except Exception as error:
            if self.host is not None and not is_stopping():
                self._failed.add(name)
                self._log_once(NOT_STARTED, name, error)
        self.hint(name, self._starting.pop(name))

    async def _start_with_retries(self, name: str) -> None:
        """A start that waits for the store times out, and is repeated, so it completes when an outage ends."""
        problem: ClusterError | str = "it exits at once"
        for pause_s in PAUSES_S:
            if pause_s:
                await asyncio.sleep(pause_s)
            if self.host is None or is_stopping():
                return
            try:
                await self.host.starter.start(name)
            except Overloaded:
                raise
            except (*NOT_DONE, *MAYBE_DONE, NoQuorum) as error:
                problem = error
            home, pid = self._whereis(name)
            if pid is not None or home not in (None, self._scheduler.node):
                return
        self._failed.add(name)
        self._log_once(NOT_STARTED, name, problem)

    def _log_once(self, text: str, name: str, detail: object) -> None:
        if text not in self._logged:
            self._logged.add(text)
            log.warning(text, self.kind, name, detail)


def _add(hints: dict[str, int], name: str, due_ms: int) -> None:
    if len(hints) < HINTS_MAX or name in hints:
        hints[name] = max(due_ms, hints.get(name, 0))
