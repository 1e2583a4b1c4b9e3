"""Replicated map: each node writes the entries of its own processes, and all nodes hold copies of them.

    node a   stream a  {x: 1}            StreamDelta ──gossip──> copies of a on b, c            may be lost
             copy of b {y: 2, z: 3}      StreamDigest ─session─> a copy that is behind sends StreamFetch to a
    node b   stream b  {y: 2, z: 3}      StreamHello, StreamSnapshot ──session──> at node up, and when a replica starts
             copy of a {x: 1}

A write is published at once. A digest within ``digest_ms`` shows a copy that it missed one, and the writer repairs it
over the session. At node up both nodes send a hello and a snapshot. At node down the copy is dropped, and the next
snapshot restores it. A long snapshot or repair is a ``Transfer``, see ``ReaderAnswer``.

A replica ticks every ``digest_ms`` only while something is unsettled. Otherwise it *sleeps* until a write, a message or
its next digest, see ``digest_schedule``.

Invariant: the changes passed to ``merge``, applied in order, give the copy. Large changes are merged in steps, see
``backlog``: 100,000 names appear or disappear within a few tenths of a second, and the event loop keeps running.
Rules: only messages of the session determine the current stream of a node; gossip of any other stream is dropped. If a
replica shuts down gracefully, its stream ends. If it crashes, its copies are kept for ``SUCCESSOR_MS``, until the next
replica begins a new stream with the entries of the processes that are still alive.
Source: Syn, one authority per node; the scopes of pg.
"""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain
from typing import Any

from zmqcluster.core import decode
from zmqcluster.errors import RemoteProtocolError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.backlog import STEP_ITEMS_MAX, WorkBacklog
from zmqcluster.network.protocol.effects import Broadcast, Effect, Emit, ReplicaJoined, Send
from zmqcluster.network.protocol.replication.change_stream import ChangeStream
from zmqcluster.network.protocol.replication.digest_schedule import DigestSchedule
from zmqcluster.network.protocol.replication.entries import ENTRY_FIELDS, KEY, PID, RANK, TIME, VALUE, Change, Entry
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.network.protocol.replication.parts import Parts, ReaderAnswer
from zmqcluster.network.protocol.replication.reader_window import share_bytes
from zmqcluster.network.protocol.replication.replication_messages import (
    ReadMark,
    ReadMarkReached,
    StreamDelta,
    StreamDigest,
    StreamFetch,
    StreamHello,
    StreamSnapshot,
)
from zmqcluster.network.protocol.replication.stream_copy import StreamCopy
from zmqcluster.network.protocol.replication.undecoded_entries import (
    EntryUndecoded,
    as_undecoded,
    decode_again,
    decode_problem,
)

DIGEST_MS = 500  # a lost broadcast is repaired within this and one round trip
KEYS_AT_ONCE_MAX = 1_000  # if a process exits with more keys, they are removed in steps
SUCCESSOR_MS = 2_000  # a supervisor starts the next replica within milliseconds, unless it has given up


class ReplicatedMap:
    """One replica: its own stream, and copies of the others. ``me`` is its pid; each start has another one.

    A subclass writes with ``_put`` and ``_drop``, and handles changes of other nodes in ``merge``. The driver calls
    ``remove_pid`` when a process of its node exits while it holds a key. ``changed_holders`` are the processes that may
    have got their first key or lost their last one. If the replica crashes, the next one reuses the core.
    """

    def __init__(self, me: Pid, *, digest_ms: int = DIGEST_MS) -> None:
        self.me = me
        self.backlog = WorkBacklog()
        self.digests = DigestSchedule()
        self.has_slow_reader = False  # while writing processes must be paused
        self._own = ChangeStream(me)
        self._held = self._own.held  # the keys of each process of this node
        self.changed_holders = self._own.changed_holders
        self._ended: dict[Pid, None] = {}  # processes of this node whose keys are being removed in steps
        self._up: dict[str, None] = {}  # the nodes that are up
        self._copies: dict[str, StreamCopy] = {}  # by node that is up and whose replica is known
        self._greeted: dict[str, Pid] = {}  # by node, the replica that got our snapshot in this session
        self._fetches: dict[str, tuple[int, int]] = {}  # by node, the last fetch, and until when it is not repeated
        self._answered: dict[str, tuple[int, int]] = {}  # by node, the last snapshot, and until when it is not repeated
        self._answers: dict[str, ReaderAnswer] = {}  # by node; until the last part, it gets no pushes, and cannot fetch
        self._crashed: dict[str, int] = {}  # by node whose replica crashed, until when its copy is kept
        self._digest_ms = digest_ms
        self._interval_end_ms: int | None = 0  # None while it sleeps
        self._now_ms = 0

    def parse(self, key: Key) -> Any:
        """Return what ``key`` stands for.

        Raises:
            DecodeError: this node cannot decode the program's part of it. Any other error means that it is invalid.
        """
        return key if isinstance(key, str) else decode(key)

    def is_entry(self, entry: Entry) -> bool:
        """Whether the fields of ``entry``, which a peer sent, have the right types."""
        return type(entry[PID]) is Pid and type(entry[TIME]) is int and type(entry[RANK]) is int

    def merge(self, copy: StreamCopy, changes: list[Change], *, of_node: bool = False) -> list[Effect]:
        """Handle ``changes`` that were applied to ``copy``, in their order. Only one that ``is_visible`` is shown.

        Args:
            of_node: whether they are unordered, because all entries of the node arrived, left, or were resent.
        """
        raise NotImplementedError

    def restart(self, me: Pid) -> None:
        """Continue as the replica ``me`` after a crash. The entries of this node begin a new stream.

        All peers are greeted again. The copies are kept until their writers have sent them again, as if those had
        crashed.
        """
        self.me = me
        self._own.follow(me)
        for peer in list(self._answers):
            self._end_answer(peer)
        for of_session in self._of_sessions():
            of_session.clear()
        self.digests.on_reader_behind()
        self._interval_end_ms = 0

    def set_time(self, now_ms: int) -> None:
        """Tell the time before a write that needs it: a replica that sleeps does not know it."""
        self._now_ms = now_ms

    # --- the processes of this node

    def remove_pid(self, pid: Pid) -> list[Effect]:
        """Remove the entries of a process that has exited."""
        keys = list(self._held.get(pid, ()))
        if len(keys) <= KEYS_AT_ONCE_MAX:
            return self.remove_keys(pid, keys)
        self._ended[pid] = None
        return self.backlog.do(keys, partial(self.remove_keys, pid))

    def remove_keys(self, pid: Pid, keys: list[Key]) -> list[Effect]:
        """Remove those of ``keys`` that ``pid`` holds."""
        raise NotImplementedError

    def is_holder(self, pid: Pid) -> bool:
        """Whether ``pid``, a process of this node, holds a key and has not exited."""
        return pid in self._held and pid not in self._ended

    def keys_of_exited(self, exiting: Iterable[Pid], is_alive: Callable[[Pid], bool]) -> dict[Key, Pid]:
        """Return the keys of this node whose holders are not alive, and that are not removed yet.

        Args:
            exiting: the processes that were told to exit, and have not been unwound.
        """
        suspects = [*exiting, *self._ended, *self.changed_holders]  # the last have exited if the replica has crashed
        return {key: pid for pid in suspects if not is_alive(pid) for key in self._held.get(pid, ())}

    def _put(self, entry: Entry) -> None:
        self._own.put(entry)

    def _drop(self, key: Key) -> None:
        pid = self._own.entries.by_key[key][PID]
        if self._own.drop(key):
            self._ended.pop(pid, None)

    def flush(self) -> list[Effect]:
        """Publish the writes since the last flush. Call it once per batch of requests, and again if ``has_unsent``."""
        deltas = self._own.unsent()
        if not self._up:
            return []
        for answer in filter(None, self._answers.values()):
            for delta in deltas:
                answer.append(delta, share_bytes(1))
        return [Broadcast(delta) for delta in deltas]

    @property
    def has_own_entries(self) -> bool:
        return bool(self._held)

    @property
    def has_unsent(self) -> bool:
        """Whether there are writes that were not published yet."""
        return self._own.unsent_count > 0

    def readers(self) -> tuple[str, ...]:
        """Return the nodes that changes are pushed to. One that is getting a snapshot or a repair gets them with it."""
        return tuple([peer for peer in self._greeted if not self._answers.get(peer)])

    def has_copy_of(self, peer: str) -> bool:
        """Whether a complete snapshot of the entries of ``peer`` has arrived in this session."""
        copy = self._copies.get(peer)
        return copy is not None and copy.sequence >= 0

    def has_merged(self, peer: str) -> bool:
        """Whether lookups find the entries of that snapshot. A large one is merged in steps."""
        return self.has_copy_of(peer) and not self.backlog

    def catch_up(self, peer: str, now_ms: int) -> list[Effect]:
        """Fetch the changes of ``peer`` that are missing here, without waiting for its digest."""
        return self._fetch(peer, self._copies[peer], now_ms) if self.has_copy_of(peer) else []

    def entries_count(self) -> int:
        """Return the number of entries of all nodes, as far as this one knows."""
        return len(self._own.entries.by_key) + sum(len(each.entries.by_key) for each in list(self._copies.values()))

    def missing_changes(self) -> int:
        """Return how many changes of other nodes are known to exist and have not arrived."""
        return sum(copy.missing_count for copy in list(self._copies.values()))

    # --- inputs of a core

    def on_node_up(self, peer: str, now_ms: int) -> list[Effect]:
        if peer in self._up:
            return []
        self._up[peer] = None
        if peer in self._copies:  # from before a restart
            self._crashed[peer] = now_ms + SUCCESSOR_MS
        return [Send(peer, StreamHello(self.me))]

    def on_node_down(self, peer: str, now_ms: int) -> list[Effect]:
        self._end_answer(peer)
        for of_session in self._of_sessions():
            of_session.pop(peer, None)
        return self._drop_copy(peer)

    def _of_sessions(self) -> tuple[dict[str, Any], ...]:
        """Return what is known of the current session with each node."""
        return self._up, self._greeted, self._fetches, self._answered

    def on_replica_down(self, replica: Pid, is_final: bool, now_ms: int) -> list[Effect]:
        """Handle the exit of a remote ``replica``. ``is_final``: it shut down gracefully and has no successor."""
        copy = self._copies.get(replica.node)
        if copy is None or copy.pid != replica:
            return []
        if not is_final:
            self._crashed[replica.node] = now_ms + SUCCESSOR_MS
            self._wake(now_ms)
            return []
        if self._greeted.get(replica.node) == replica:
            del self._greeted[replica.node]
            self._end_answer(replica.node)
        return self._drop_copy(replica.node)

    def on_message(self, peer: str, message: Any, now_ms: int) -> list[Effect]:
        """Handle a message of the replica on ``peer``. Raises if it is invalid; then nothing of it is applied."""
        if peer not in self._up:
            return []  # gossip may arrive before node up and after node down
        self._now_ms = now_ms
        self._wake(now_ms)
        match message:
            case StreamDelta():
                reports = self._admit(peer, message.changes)
                return reports + self._keep_up(self._on_delta(peer, message, now_ms))
            case StreamDigest():
                return self._on_digest(peer, message, now_ms)
            case StreamHello():
                return self._on_hello(peer, message)
            case StreamSnapshot():
                reports = self._admit(peer, message.entries)
                return reports + self._keep_up(self._on_snapshot(peer, message, now_ms))
            case StreamFetch():
                return self._on_fetch(peer, message, now_ms)
            case ReadMark():
                return [Send(peer, ReadMarkReached(*message))]
        return []

    def on_tick(self, now_ms: int) -> list[Effect]:
        if self._interval_end_ms is None:  # a digest at once could overtake the gossip of the write
            self._wake(now_ms)
            return []
        if now_ms < self._interval_end_ms:
            return []
        self._now_ms = now_ms
        lost = [peer for peer in self._copies if peer not in self._up or self._crashed.get(peer, now_ms + 1) <= now_ms]
        dropped = [effect for peer in lost for effect in self._drop_copy(peer)]
        published = [*self.flush(), *self._send_digests(now_ms)]
        effects = [*dropped, *published, *self._fetch_missing(now_ms), *self._merge_decodable()]
        self._interval_end_ms = None
        if self._is_unsettled():
            self._wake(now_ms)
        return effects

    def deadline_ms(self) -> int | None:
        if not self._up and not self._copies:
            return None  # a node that is alone has nothing to do
        if self._interval_end_ms is not None:
            return self._interval_end_ms
        return 0 if self.digests.is_pending(self._own.sequence) else self.digests.pause_end_ms

    def _wake(self, now_ms: int) -> None:
        """Begin an interval, unless one is under way."""
        if self._interval_end_ms is None:
            self._interval_end_ms = self.digests.interval_end_ms(now_ms, self._digest_ms)

    def _is_unsettled(self) -> bool:
        """Whether there may be work at the end of the next interval, even without a write or a message."""
        if self._crashed or self.digests.is_pending(self._own.sequence):
            return True
        return any(copy.missing_count or copy.entries.undecoded for copy in self._copies.values())

    def _send_digests(self, now_ms: int) -> list[Effect]:
        if self.has_unsent:
            return []  # the copies would fetch those changes as if they were lost
        if any(self._answers.values()):
            self.digests.on_reader_behind()
        if not self.digests.is_due(self._own.sequence, now_ms, self._digest_ms, len(self._greeted)):
            return []
        digest = self._own.digest()
        return [Send(peer, digest) for peer in self._greeted]

    def _merge_decodable(self) -> list[Effect]:
        """Merge the undecoded entries whose classes the program has defined in the meantime."""
        effects: list[Effect] = []
        for copy in self._copies.values():
            if copy.entries.undecoded:
                effects += self.backlog.do(decode_again(copy.entries, self.parse), partial(self.merge, copy))
        return effects

    def _fetch_missing(self, now_ms: int) -> list[Effect]:
        """Fetch the changes that are known to be missing."""
        peers = [peer for peer, copy in self._copies.items() if copy.missing_count]
        return [effect for peer in peers for effect in self.catch_up(peer, now_ms)]

    # --- messages

    def _keep_up(self, effects: list[Effect]) -> list[Effect]:
        """Add a step to the ``effects`` of a message with entries: many may come between two steps of the driver."""
        return [*effects, *self.backlog.next_step()] if self.backlog else effects

    def _on_hello(self, peer: str, hello: StreamHello) -> list[Effect]:
        if self._greeted.get(peer) == hello.stream:
            return []
        self._greeted[peer] = hello.stream
        return [Emit(ReplicaJoined(hello.stream)), Send(peer, StreamHello(self.me)), *self._send_snapshot(peer)]

    def _send_snapshot(self, peer: str) -> list[Effect]:
        self._answered[peer] = (self._own.sequence, self._now_ms + self._digest_ms)
        return self._answer(peer, self._own.snapshot())

    def _answer(self, peer: str, parts: Parts) -> list[Effect]:
        """Send the first of ``parts``, and the others as a transfer. It replaces one that is under way."""
        self._end_answer(peer)
        effects: list[Effect] = [Send(peer, parts.first_part())]
        if parts:
            answer = self._answers[peer] = ReaderAnswer(parts)
            effects.append(Send(peer, answer))
        return effects

    def _end_answer(self, peer: str) -> None:
        if (answer := self._answers.pop(peer, None)) is not None:
            answer.cancel()

    def _admit(self, peer: str, changes: list[Change]) -> list[Effect]:
        """Mark the undecoded entries in ``changes``, in place; return an event for each.

        Raises if any change is invalid, before any is applied: applied changes cannot be undone.
        """
        reports: list[Effect] = []
        for position, change in enumerate(changes):
            if type(change) is not tuple or (
                len(change) != 1 and not (len(change) == ENTRY_FIELDS and self.is_entry(change))
            ):
                raise RemoteProtocolError(f"{change!r:.200} is not an entry")
            if len(change) == 1:
                decode_problem(change[KEY], None, self.parse)  # raises for an invalid key
                continue
            problem = decode_problem(change[KEY], change[VALUE], self.parse)
            if problem is not None:
                changes[position] = as_undecoded(change)
                reports.append(Emit(EntryUndecoded(peer, problem)))
        return reports

    def _on_snapshot(self, peer: str, snapshot: StreamSnapshot, now_ms: int) -> list[Effect]:
        copy = self._copies.get(peer)
        if copy is None:
            copy = self._copies[peer] = StreamCopy(snapshot.stream)
        elif copy.pid != snapshot.stream:
            copy.follow(snapshot.stream)
        self._crashed.pop(peer, None)
        before = copy.install(snapshot)
        return [] if before is None else self._merge_all(copy, chain(before.values(), copy.entries.by_key.values()))

    def _merge_all(self, copy: StreamCopy, entries: Iterable[Entry]) -> list[Effect]:
        """Merge what ``copy`` has now for the keys of ``entries``, in steps."""
        return self.backlog.do(entries, partial(self._merge_current, copy))

    def _merge_current(self, copy: StreamCopy, entries: list[Change]) -> list[Effect]:
        now = copy.entries.by_key
        return self.merge(copy, [now.get(entry[KEY]) or entry[:1] for entry in entries], of_node=True)

    def _on_delta(self, peer: str, delta: StreamDelta, now_ms: int) -> list[Effect]:
        copy = self._copies.get(peer)
        if copy is None or copy.pid != delta.stream:
            return []
        changes = copy.apply(delta)
        if changes is None:
            return self._fetch(peer, copy, now_ms)
        if not delta.changes:  # the answer to a fetch that came before the write
            self._fetches.pop(peer, None)
        if self.backlog or len(changes) > STEP_ITEMS_MAX:
            return self.backlog.do(changes, partial(self.merge, copy))
        return self.merge(copy, changes)

    def _on_digest(self, peer: str, digest: StreamDigest, now_ms: int) -> list[Effect]:
        copy = self._copies.get(peer)
        if copy is None or copy.pid != digest.stream:
            return [Send(peer, StreamFetch(digest.stream, -1))] if self._may_fetch(peer, -1, now_ms) else []
        copy.announced = digest.sequence
        if copy.sequence < digest.sequence:
            return self._fetch(peer, copy, now_ms)
        if copy.sequence == digest.sequence and copy.entries.checksum != digest.checksum:
            return [Send(peer, StreamFetch(copy.pid, -1))]
        return []

    def _fetch(self, peer: str, copy: StreamCopy, now_ms: int) -> list[Effect]:
        if copy.is_receiving or not self._may_fetch(peer, copy.sequence, now_ms):
            return []
        return [Send(peer, StreamFetch(copy.pid, copy.sequence))]

    def _may_fetch(self, peer: str, after: int, now_ms: int) -> bool:
        """Record a fetch; return False if the same one was sent within the last ``digest_ms``."""
        last_after, until_ms = self._fetches.get(peer, (-2, 0))
        if last_after == after and now_ms < until_ms:
            return False
        self._fetches[peer] = (after, now_ms + self._digest_ms)
        return True

    def _on_fetch(self, peer: str, fetch: StreamFetch, now_ms: int) -> list[Effect]:
        self.digests.on_reader_behind()
        if self._answers.get(peer):
            return []
        deltas = self._own.since(fetch.after) if fetch.stream == self.me and fetch.after >= 0 else None
        if deltas is not None:
            return self._answer(peer, deltas)
        sequence, until_ms = self._answered.get(peer, (-1, 0))
        if sequence == self._own.sequence and now_ms < until_ms:
            return []  # this snapshot was just sent
        return self._send_snapshot(peer)

    def _drop_copy(self, peer: str) -> list[Effect]:
        """Drop the copy of a replica that has exited, or whose node is down."""
        self._crashed.pop(peer, None)
        copy = self._copies.pop(peer, None)
        return self._merge_all(copy, copy.clear().values()) if copy else []
