"""Network for protocol cores without processes, sockets or an event loop, with seeded faults.

    session  one at a time per pair of nodes: up, then messages in order, then down; a cut drops the rest
    gossip   to all nodes that can be reached: lost, late, in any order, also before up and after down

A crash ends a core and its sessions. A restart builds a new core with a new pid. Messages pass through the codec, so
cores share no objects. Every fault is drawn from one ``random.Random``.
"""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import combinations
from typing import Any

from pytest import MonkeyPatch

from zmqcluster.core import decode, encode
from zmqcluster.ids import Pid
from zmqcluster.network.protocol import backlog
from zmqcluster.network.protocol.effects import Broadcast, Core, Effect, Send
from zmqcluster.network.protocol.replication import parts, replicated_map
from zmqcluster.network.protocol.transfer import Transfer

TICK_MS = 10
DELAYS_MS = (1, 20)
STEP_MS = (0, 3)  # until the next step of a backlog
DETECTION_MS = (1, 60)  # each side notices the end of a session at its own time


@contextmanager
def work_in(items: int) -> Iterator[None]:
    """Let a step of long work have at most ``items``, and a message as many entries."""
    with MonkeyPatch.context() as patch:
        for module in (backlog, replicated_map):
            patch.setattr(module, "STEP_ITEMS_MAX", items)
        patch.setattr(parts, "PART_ENTRIES_MAX", items)
        patch.setattr(replicated_map, "KEYS_AT_ONCE_MAX", items)
        yield


class Session:
    """A session of two nodes. Each side gets up and down at its own time."""

    def __init__(self, ends: tuple[str, str]) -> None:
        self.ends = ends
        self.is_open = True
        self.is_up_on: list[str] = []


class CoreNetwork[C: Core]:
    """Runs one core per node. ``on_effect`` gets each Emit and Respond."""

    def __init__(self, names: Iterable[str], build: Callable[[Pid], C], seed: int, *, loss: float = 0.2) -> None:
        self.random = random.Random(seed)
        self.names = sorted(names)
        self.build = build
        self.loss = loss
        self.now_ms = 0
        self.cores: dict[str, C] = {}
        self.on_effect: Callable[[str, Effect], None] = lambda node, effect: None
        self.cuts: set[tuple[str, str]] = set()
        self._incarnation = 0
        self._sessions: dict[tuple[str, str], Session] = {}
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._event_count = 0
        self._stepping: dict[int, Any] = {}  # the cores whose next step is scheduled
        self._free_ms: dict[tuple[str, str], int] = {}  # when the last event in a direction is delivered
        self.at(TICK_MS, self._tick)

    # --- time

    def at(self, delay_ms: int, event: Callable[[], None]) -> None:
        self._event_count += 1
        heapq.heappush(self._events, (self.now_ms + delay_ms, self._event_count, event))

    def run(self, duration_ms: int) -> None:
        end_ms = self.now_ms + duration_ms
        while self._events and self._events[0][0] <= end_ms:
            self.now_ms, _, event = heapq.heappop(self._events)
            event()
        self.now_ms = end_ms

    def _tick(self) -> None:
        for name in sorted(self.cores):
            core = self.cores[name]
            deadline_ms = core.deadline_ms()
            if deadline_ms is not None and deadline_ms <= self.now_ms:
                self.perform(name, core.on_tick(self.now_ms))
        self.at(TICK_MS, self._tick)

    # --- faults

    def start(self, name: str) -> C:
        self._incarnation += 1
        core = self.cores[name] = self.build(Pid(name, self.random.getrandbits(32), self._incarnation))
        self._connect_all()
        return core

    def crash(self, name: str, **reason: Any) -> None:
        """End a core. ``reason`` is passed to ``on_node_down`` of its peers."""
        del self.cores[name]
        for pair in sorted(self._sessions):
            if name in pair:
                self._close(pair, **reason)

    def crash_replica(self, name: str) -> None:
        """Let the replica of ``name`` crash, and the next one continue with its core."""
        core: Any = self.cores[name]
        before, self._incarnation = core.me, self._incarnation + 1
        core.restart(Pid(name, before.incarnation, self._incarnation))
        for pair, session in sorted(self._sessions.items()):
            if name in session.is_up_on:
                peer = pair[pair[0] == name]
                self.perform(name, core.on_node_up(peer, self.now_ms))
                self._in_order(peer, name, DELAYS_MS, partial(self._replica_down, peer, session, before))

    def _replica_down(self, name: str, session: Session, replica: Pid) -> None:
        if session.is_open and name in session.is_up_on:
            core: Any = self.cores[name]
            self.perform(name, core.on_replica_down(replica, False, self.now_ms))

    def cut(self, left: Iterable[str], right: Iterable[str]) -> None:
        for a in sorted(left):
            for b in sorted(right):
                pair = (min(a, b), max(a, b))
                self.cuts.add(pair)
                if pair in self._sessions:
                    self._close(pair)

    def heal(self) -> None:
        self.cuts.clear()
        self._connect_all()

    # --- sessions

    def _connect_all(self) -> None:
        for pair in combinations(self.names, 2):
            if pair not in self.cuts and pair not in self._sessions and all(name in self.cores for name in pair):
                session = self._sessions[pair] = Session(pair)
                for name, peer in (pair, pair[::-1]):
                    self._in_order(name, peer, DETECTION_MS, partial(self._up, name, peer, session))

    def _up(self, name: str, peer: str, session: Session) -> None:
        if session.is_open:
            session.is_up_on.append(name)
            self.perform(name, self.cores[name].on_node_up(peer, self.now_ms))

    def _close(self, pair: tuple[str, str], **reason: Any) -> None:
        session = self._sessions.pop(pair)
        session.is_open = False
        for name, peer in (pair, pair[::-1]):
            if name in session.is_up_on and (core := self.cores.get(name)) is not None:
                self._in_order(name, peer, DETECTION_MS, partial(self._down, name, peer, core, **reason))

    def _down(self, name: str, peer: str, core: C, **reason: Any) -> None:
        if self.cores.get(name) is core:
            self.perform(name, core.on_node_down(peer, self.now_ms, **reason))

    def _in_order(self, name: str, peer: str, delays_ms: tuple[int, int], event: Callable[[], None]) -> None:
        """Schedule ``event`` at ``name``, after all earlier events from ``peer``."""
        direction = (name, peer)
        due_ms = max(self.now_ms + self.random.randint(*delays_ms), self._free_ms.get(direction, 0))
        self._free_ms[direction] = due_ms
        self.at(due_ms - self.now_ms, event)

    # --- messages

    def perform(self, name: str, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Send(peer, Transfer() as transfer):
                    self._send_part(name, peer, self.cores[name], transfer)
                case Send(peer, message):
                    self._send(name, peer, encode(message))
                case Broadcast(message):
                    self._broadcast(name, encode(message))
                case _:
                    self.on_effect(name, effect)
        core: Any = self.cores.get(name)
        if getattr(core, "backlog", None) and id(core) not in self._stepping:
            self._stepping[id(core)] = core
            self.at(self.random.randint(*STEP_MS), partial(self._next_step, name, core))

    def _send_part(self, name: str, peer: str, core: C, transfer: Transfer, session: Session | None = None) -> None:
        """Send a transfer as a driver does: part by part, as long as its session and its node last."""
        current = self._sessions.get((min(name, peer), max(name, peer)))
        if not transfer or current is None or session not in (None, current) or self.cores.get(name) is not core:
            return
        self._send(name, peer, encode(transfer.next_part()))
        self.at(self.random.randint(*STEP_MS), partial(self._send_part, name, peer, core, transfer, current))

    def _next_step(self, name: str, core: Any) -> None:
        del self._stepping[id(core)]
        if self.cores.get(name) is core:
            self.perform(name, core.backlog.next_step())

    def _send(self, name: str, peer: str, frame: bytes) -> None:
        session = self._sessions.get((min(name, peer), max(name, peer)))
        if session is not None and name in session.is_up_on:
            self._in_order(peer, name, DELAYS_MS, partial(self._arrive, peer, name, session, frame))

    def _arrive(self, name: str, source: str, session: Session, frame: bytes) -> None:
        if session.is_open and name in session.is_up_on:
            self._deliver(name, source, frame)

    def _broadcast(self, name: str, frame: bytes) -> None:
        for peer in self.names:
            reached = peer != name and (min(name, peer), max(name, peer)) not in self.cuts
            if reached and self.random.random() >= self.loss:
                self.at(self.random.randint(*DELAYS_MS), partial(self._deliver, peer, name, frame))

    def _deliver(self, name: str, source: str, frame: bytes) -> None:
        if (core := self.cores.get(name)) is not None:
            self.perform(name, core.on_message(source, decode(frame), self.now_ms))
