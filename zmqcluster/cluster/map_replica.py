"""Replica of a map in which each node writes only the entries of its own processes: names, memberships, presences.

    a process of this node gets an entry ──> at its exit ────> core.remove_pid       removes its entries on all nodes
    a replica of another node joins ───────> monitor ──Down──> core.on_replica_down  removes its node's entries here

Invariant: the entries of a process of this node are removed here before any link or monitor reports its exit. If it has
more than ``KEYS_AT_ONCE_MAX`` entries, they are removed in steps.
Back pressure: ``ReplicaReaders`` bounds what is queued for the replicas of other nodes, and ``PausedWriters`` pauses
writing processes while one of those, or this replica, is behind.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from zmqcluster.cluster.replica import Replica, core_before, running_replica
from zmqcluster.core import (
    Down,
    LocalMessage,
    Scheduler,
    at_end,
    current_scheduler,
    is_paused,
    message,
    message_bytes,
    pause_self,
)
from zmqcluster.errors import ClusterError
from zmqcluster.exits import is_expected
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, ReplicaJoined
from zmqcluster.network.protocol.patience import Patience
from zmqcluster.network.protocol.replication.entries import PID, Entry
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.network.protocol.replication.reader_window import LIMITS, SLOW_BYTES, ReaderWindow
from zmqcluster.network.protocol.replication.replicated_map import ReplicatedMap
from zmqcluster.network.protocol.replication.replication_messages import (
    ReadMarkReached,
    StreamDelta,
    StreamFetch,
    StreamSnapshot,
)
from zmqcluster.network.protocol.replication.undecoded_entries import EntryUndecoded
from zmqcluster.runtime.barrier import CATCH_UPS
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.process import monitor, send, trap_exits
from zmqcluster.support.frozen import frozen
from zmqcluster.support.node_log import RateLimit
from zmqcluster.support.shown_text import printable

log = logging.getLogger("zmqcluster.cluster")

PROBLEM_CHARS_MAX = 500
SESSIONS_MAX = 10  # peers that get changes over their sessions; with more, one gossip frame is cheaper

PAUSE_S_MAX = 1.0


class PausedWriters:
    """Back pressure: the processes of one node that wait while a reader of ``subject`` is behind.

    A write needs no ``await``, so it always takes effect. The process is paused at its next ``await``. No pause lasts
    longer than ``PAUSE_S_MAX``, even if the replica has crashed.
    """

    def __init__(self, scheduler: Scheduler, subject: str) -> None:
        self._scheduler = scheduler
        self._subject = subject
        self._resumes: list[Callable[[], None]] = []
        self._timer: asyncio.TimerHandle | None = None

    def pause_running(self, wait_s: float) -> None:
        """Pause the running process for at most ``wait_s``, unless it is paused already or cannot be."""
        resume = None if is_paused() else pause_self()
        if resume is None:
            return
        self._resumes.append(resume)
        report_overload(self._scheduler, "sender_paused", self._subject)
        if self._timer is None:
            self._timer = self._scheduler.loop.call_later(min(wait_s, PAUSE_S_MAX), self.resume_all)

    def resume_all(self) -> None:
        if self._timer is None:
            return
        self._timer.cancel()
        resumes, self._resumes, self._timer = self._resumes, [], None
        for resume in resumes:
            resume()


@message(tag="writer.behind")
@frozen
class CatchUp:
    """Fetch the entries of ``node``: it has one that this replica does not know yet."""

    node: str


class NextStep(LocalMessage):
    """Do the next step of the core's backlog. Other messages, and the event loop, run between steps."""


def pause_writer(name: str) -> None:
    """Pause the running process, which has written to the core ``name`` while that ``has_slow_reader``."""
    replica = running_replica(current_scheduler(), name)
    if isinstance(replica, MapReplica):
        replica.pause_writer()


def stale_names(core: ReplicatedMap, view: dict[Key, Entry]) -> set[Key]:
    """Return the names in ``view`` that a lookup no longer finds, because their process on this node has exited."""
    scheduler = current_scheduler()
    exited = core.keys_of_exited(scheduler.exiting_pids(), scheduler.is_alive)
    return {name for name, pid in exited.items() if name in view and view[name][PID] == pid}


class MapReplica(Replica):
    """Base class of the servers that run such a map."""

    def run_map[M: ReplicatedMap](self, name: str, core: M) -> M:
        """Run ``core`` under ``name``, or the core of a replica that has crashed. Return the one that runs."""
        trap_exits(True)
        before: M | None = core_before(name)
        if before is not None:
            before.restart(core.me)
            core = before
        self._map = core
        self._digests = core.digests
        self._is_step_due = False
        self._logged = RateLimit()
        self._holder_ended = self._on_holder_ended
        self._readers = ReplicaReaders(name.partition(":")[2], super()._send_now)
        self._writers = PausedWriters(current_scheduler(), name.partition(":")[2])
        self.run_core(name, core)
        self._caught_up: set[str] = set()  # the peers for which ``_catch_up_with`` has ended in this session
        self._scheduler.node_local.setdefault(CATCH_UPS, {})[name] = self._catch_up_with
        self.on_written()
        return core

    async def _catch_up_with(self, peer: str) -> None:
        """Wait, outside of this server, until it and the replica of ``peer`` have each other's entries."""
        if peer in self._caught_up:
            return
        with suppress(ClusterError):  # the peer has no such replica, or is gone
            for _ in ("a greeting", "the answer to it"):
                await self._scheduler.call(self._me, (), None, "$get_statistics")
                await self._scheduler.call((self._name, peer), (), None, "$get_statistics")
            await wait_until(lambda: self._map.has_merged(peer) or peer not in self._node.connected_nodes(), None)
            self._caught_up.add(peer)

    def on_core_removed(self) -> None:
        self._scheduler.node_local[CATCH_UPS].pop(self._name, None)

    def perform(self, effects: list[Effect]) -> None:
        super().perform(effects)
        if self._map.backlog and not self._is_step_due:
            self._is_step_due = True
            send(self._me, NextStep())
        if self._map.has_unsent:
            self.flush_soon()

    def _publish(self, inner: Any) -> None:
        """Send changes over the sessions if there are few: there they share frames with other messages."""
        if type(inner) is StreamDelta:
            readers = self._map.readers()
            is_sent = self._readers.push(inner, readers, self.now_ms(), are_few=len(readers) <= SESSIONS_MAX)
            self._review_readers()
            if is_sent:
                return
        super()._publish(inner)

    def _send_now(self, peer: str, inner: Any) -> None:
        super()._send_now(peer, inner)
        if type(inner) is StreamDelta or type(inner) is StreamSnapshot:
            self._readers.count_answer(peer, inner, self.now_ms())

    def _take_message(self, peer: str, inner: Any, now_ms: int) -> None:
        if type(inner) is ReadMarkReached:
            self._readers.on_mark_reached(peer, inner, now_ms)
        elif type(inner) is StreamFetch:
            after = self._readers.missed_after(peer, inner.after if inner.stream == self._me else -1)
            if after is None:
                self._map.digests.on_reader_behind()
            else:
                super()._take_message(peer, StreamFetch(inner.stream, after), now_ms)
        else:
            super()._take_message(peer, inner, now_ms)
        if self._map.has_slow_reader or (type(inner) is StreamDelta and self._is_behind()):
            self._review_readers()

    def on_session_ended(self, peer: str) -> None:
        self._review_readers()  # counts the time that writers have waited for it
        self._readers.remove(peer, self.now_ms())
        self._caught_up.discard(peer)
        self._review_readers()

    def pause_writer(self) -> None:
        """Pause the running process if a reader is still slow."""
        if wait_s := self._review_readers():
            self._writers.pause_running(wait_s)

    def _is_behind(self) -> bool:
        """Whether this replica is a slow reader itself. The writers of its node use the CPU time that it needs."""
        return self._node.scheduler.mailbox_bytes(self._me) > SLOW_BYTES

    def _review_readers(self) -> float:
        """Return for how many seconds writers are paused at most; resume them if that is 0."""
        wait_s = self._readers.review(self._map.readers(), self.now_ms()) / 1000
        if self._is_behind():
            wait_s = PAUSE_S_MAX
        self._map.has_slow_reader = wait_s > 0
        if not wait_s:
            self._writers.resume_all()
        return wait_s

    def on_written(self) -> None:
        """Watch the processes that now have entries, to remove these when they exit."""
        changed = self._map.changed_holders
        if not changed:
            return
        holders = list(changed)
        changed.clear()
        for pid in holders:
            is_holder = self._map.is_holder(pid)
            if not at_end(pid, self._name, self._holder_ended if is_holder else None) and is_holder:
                self.remove_holder(pid)

    def _on_holder_ended(self, pid: Pid) -> None:
        """Called in the turn in which ``pid`` exits, even if this replica has crashed."""
        replica = running_replica(self._node.scheduler, self._name)
        if isinstance(replica, MapReplica):
            replica.remove_holder(pid)
        else:
            self._map.changed_holders[pid] = None  # the next replica removes its entries

    def remove_holder(self, pid: Pid) -> None:
        """Remove the entries of a process that has exited."""
        self.perform(self._map.remove_pid(pid))
        self._map.changed_holders.pop(pid, None)

    def on_event(self, event: Any) -> None:
        if isinstance(event, ReplicaJoined):
            monitor(event.replica)
            self._readers.add(event.replica.node)
        elif isinstance(event, EntryUndecoded):
            problem = printable(event.problem[:PROBLEM_CHARS_MAX])
            if self._logged.allows((event.peer, problem), self.now_ms()):
                log.warning("%s: left out an entry of %s that cannot be decoded: %s", self._name, event.peer, problem)

    def on_info(self, message: Any) -> None:
        match message:
            case Down(_, Pid() as replica, reason):
                self.perform(self._map.on_replica_down(replica, is_expected(reason), self.now_ms()))
            case NextStep():
                self._is_step_due = False
                self.perform(self._map.backlog.next_step())
            case CatchUp(peer):
                self.perform(self._map.catch_up(peer, self.now_ms()))
            case _:
                super().on_info(message)

    def terminate(self, reason: Any) -> None:
        if is_expected(reason):
            self.remove_core()


# --- the readers on other nodes


class ReplicaReaders:
    """The replicas of ``scope`` on other nodes, which read the changes of this node's replica.

    Each reader is sent no more than its mailbox may hold, see ``ReaderWindow``. ``send(node, message)`` sends.
    """

    def __init__(self, scope: str, send: Callable[[str, Any], None]) -> None:
        self._scope = scope
        self._send = send
        self._windows: dict[str, ReaderWindow] = {}
        self._absent: dict[str, Patience] = {}  # by node, if it was slow shortly before its session ended

    def add(self, peer: str) -> None:
        """A new replica runs on ``peer``: nothing waits in its mailbox."""
        before = self._windows.get(peer)
        patience = self._absent.pop(peer, Patience(LIMITS)) if before is None else before.patience
        self._windows[peer] = ReaderWindow(patience)

    def remove(self, peer: str, now_ms: int) -> None:
        if (window := self._windows.pop(peer, None)) is not None:
            self._absent[peer] = window.patience
        self._absent = {node: each for node, each in self._absent.items() if not each.is_forgiven(now_ms)}

    def review(self, readers: tuple[str, ...], now_ms: int) -> int:
        """Return for how many ms writers must wait until the next review; 0 if none of ``readers`` is slow."""
        windows = {peer: window for peer in readers if (window := self._windows.get(peer)) is not None}
        keeping_up_count = sum(window.keeps_up for window in windows.values())
        for peer, window in windows.items():
            was_excused = window.patience.is_excused
            window.review(now_ms, do_others_keep_up=keeping_up_count > window.keeps_up)
            if window.patience.is_excused and not was_excused:
                log.warning("%s: %s is too slow for the changes. Writers no longer wait for it", self._scope, peer)
        return max([window.patience.wait_left_ms(now_ms) for window in windows.values() if window.is_slow], default=0)

    def push(self, delta: StreamDelta, readers: tuple[str, ...], now_ms: int, *, are_few: bool) -> bool:
        """Send ``delta`` over the sessions if the readers ``are_few``; return False if it must go by gossip.

        A reader whose window has no room fetches the changes after the next digest. Gossip cannot skip a reader, so it
        is not used while one must be skipped. A stalled node reads no gossip anyway.
        """
        size_bytes = message_bytes(delta)
        windows = self._windows
        full = {peer: window for peer, window in windows.items() if window.is_full(len(windows), now_ms)}
        by_session = are_few or not all(window.patience.is_stalled(now_ms) for window in full.values())
        receivers = [peer for peer in readers if peer in windows and peer not in full] if by_session else list(windows)
        for peer in receivers:
            window = windows[peer]
            if by_session:
                self._send(peer, delta)
                window.on_sent_in_session(delta)
            if (mark := window.on_pushed(size_bytes, now_ms)) is not None:
                self._send(peer, mark)
        return by_session

    def count_answer(self, peer: str, part: StreamDelta | StreamSnapshot, now_ms: int) -> None:
        """Count a part of a snapshot or of a repair that was sent to ``peer``."""
        if (window := self._windows.get(peer)) is not None:
            window.on_sent_in_session(part)
            if (mark := window.on_answered(message_bytes(part), now_ms)) is not None:
                self._send(peer, mark)

    def missed_after(self, peer: str, after: int) -> int | None:
        """Return from where to answer a fetch of the changes ``after`` that number; None if it must be ignored.

        What is still on the way is not sent again. On a slow link, that could be more than the log has.
        """
        window = self._windows.get(peer)
        if window is None:
            return after
        if not window.may_answer:
            return None
        if after < 0:
            return after
        return window.on_fetch(after)

    def on_mark_reached(self, peer: str, mark: ReadMarkReached, now_ms: int) -> None:
        """Record the progress of ``peer``."""
        if (window := self._windows.get(peer)) is not None:
            window.on_mark_reached(mark, now_ms)
