"""Unique names of a cluster registry: a replicated map in which each key has one holder.

    node a   stream a  {x: P1}            view  {x: P1, y: P2, z: P2}      read by lookups
             copy of b {y: P2, z: P2}
    node b   stream b  {y: P2, z: P2}     view  {x: P1, y: P2, z: P2}
             copy of a {x: P1}

Two nodes may register the same key before they know of each other. Then the stream of each has an entry for it.
Invariant: the view has, for each key, the entry that is first by ``precedence`` among all streams known here. Nodes
that know the same streams therefore agree, in whatever order they received them. A node that learns that its entry
is not the first removes it, so a hidden entry never becomes visible later. The exception are two children of cluster
supervisors, usually runs of one child: one of them exits, and from then on the other has the name.
If this node cannot decode the first entry, that is in ``hidden`` instead: no lookup finds it, but it holds the name.
Source: Syn. Horde (PR #291) deletes the names of a lost node on all nodes, the lost one included, permanently.
"""

from collections.abc import Callable
from typing import Any

from zmqcluster.cluster.registry.protocol.bulk_merge import are_plain, show_unshared
from zmqcluster.cluster.registry.protocol.registrar import Registrar
from zmqcluster.errors import AlreadyRegistered, NotHeld, NotRegistered
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit, Send
from zmqcluster.network.protocol.replication.entries import KEY, PID, RANK, TIME, VALUE, Change, Entry
from zmqcluster.network.protocol.replication.hybrid_clock import COUNT_BITS, HybridClock
from zmqcluster.network.protocol.replication.keys import Key, decode_key, encode_key
from zmqcluster.network.protocol.replication.replicated_map import DIGEST_MS, ReplicatedMap
from zmqcluster.network.protocol.replication.replication_messages import StreamHello, ValuesUpdate
from zmqcluster.network.protocol.replication.shared_values import SharedValues
from zmqcluster.network.protocol.replication.stream_copy import StreamCopy
from zmqcluster.network.protocol.replication.undecoded_entries import EntryUndecoded, is_visible
from zmqcluster.support.frozen import frozen

ENDED_LIVES_MAX = 4  # lives of children that are remembered for each name
ENDED_NAMES_MAX = 10_000  # the latest names are kept; older ones matter only to a node that missed that many

SINCE_BITS = 20  # the low bits of a rank
FIRST_GENERATION = 1  # ``since`` of a child that has never changed its node


@frozen
class Conflict:
    """Event: ``loser``, a process of this node, has lost ``key`` to ``winner``."""

    key: Any
    value: Any
    loser: Pid
    winner: Pid


@frozen
class NameFreed:
    """Event: nobody was chosen for ``key``. This node's process has lost it, and ``other`` must lose it too."""

    key: Any
    other: Pid


ViewChange = tuple[Key, Entry | None, Entry | None]  # a name, and its entry before and after
Choose = Callable[[Key, Entry, Entry], Pid | None]  # picks one of two holders; the first registered earlier


class UniqueNames(ReplicatedMap):
    """One replica of a registry of unique names.

    ``choose`` decides between two processes with one name; without it the first registration wins. If there are
    listeners, or names that somebody awaits, the driver takes the ``changes`` of the view.
    """

    def __init__(self, me: Pid, *, digest_ms: int = DIGEST_MS) -> None:
        super().__init__(me, digest_ms=digest_ms)
        self.view: dict[Key, Entry] = {}
        self.hidden: dict[Key, Entry] = {}
        self.choose: Choose | None = None
        self.has_listeners = False
        self.changes: list[ViewChange] = []
        self.awaited: dict[Key, list[Any]] = {}  # by name, the driver's futures of the processes that wait for it
        self.registrar: Registrar | None = None  # set while the driver runs
        self._clock = HybridClock()
        self.meta = SharedValues(me.node, self._clock)
        self._ended_lives: dict[Key, tuple[int, ...]] = {}  # lives of children that were requested again, oldest first
        self._replaced: dict[Key, Pid] = {}  # the holder that a local child displaced; its entry is ignored
        self._winners: dict[Key, Pid] = {}  # the winner that was reported to a local child that lost the name
        self._stopping: dict[Pid, None] = {}  # local children with names that their supervisor is stopping

    # --- the driver

    def attach_driver(self, choose: Choose | None, *, has_listeners: bool) -> None:
        """Take the settings of the driver that runs this core from now on. It may follow one that has crashed."""
        self.choose = choose
        self.has_listeners = has_listeners

    def take_changes(self) -> list[ViewChange]:
        """Return the changes of the view since the last call."""
        changes, self.changes = self.changes, []
        return changes

    # --- requests of processes

    def register(self, key: Any, pid: Pid, value: Any, now_ms: int, rank: int = 0) -> None:
        """Register ``pid``, a process of this node, under ``key``. ``flush`` publishes it.

        A child of a cluster supervisor takes the name from its earlier run on another node, whose exit may not be known
        here yet. One that has moved also takes it from a later child, which got the name in the meantime.

        Raises:
            AlreadyRegistered: another process holds the key, as far as this node knows.
        """
        name = key if type(key) is str and key.isascii() else encode_key(key)
        entry = (name, pid, value, self._clock.next(now_ms), rank)
        if (name in self.view or name in self.hidden) and (held := self._present_entry(name)) is not None:
            if held[PID].node == self.me.node or not (self._is_one_child(name, held, entry) or outranks(entry, held)):
                raise AlreadyRegistered(key, held[PID])
            if name in self._own.entries.by_key:  # the entry of a child that has lost the name
                self._remove(name)
            self._replaced[name] = held[PID]
        if self.has_listeners or self.awaited or self.hidden:
            self._show(name, entry)
        else:
            self.view[name] = entry
        self._own.put(entry)

    def make_registrar(self, is_alive: Callable[[Pid], bool], register_now: Callable[..., None]) -> None:
        """Let processes register by ``registrar``, which calls ``register_now`` in unusual cases."""
        self.registrar = Registrar(
            self._own, self.view, self.hidden, self.awaited, self._clock, self.has_listeners, is_alive, register_now
        )

    def _present_entry(self, name: Key) -> Entry | None:
        """Return the entry that holds ``name``. The view may still have one whose process or node is gone."""
        if self._first_entry(name)[PID] in self._ended:
            self._remove(name)
        else:
            self._update_view(name)
        return self.view.get(name) or self.hidden.get(name)

    def _first_entry(self, name: Key) -> Entry:
        return self.view.get(name) or self.hidden[name]

    def unregister(self, key: Any, pid: Pid) -> None:
        """Remove ``key``.

        Raises:
            NotRegistered: ``pid`` does not hold it.
        """
        name = encode_key(key)
        if name not in self._held.get(pid, ()):
            raise NotRegistered.by(pid, key)
        self._remove(name)

    def value_of(self, key: Any, pid: Pid) -> Any:
        """Return the value of ``key``. Raises NotHeld: ``pid``, a process of this node, does not hold it."""
        name = encode_key(key)
        if name not in self._held.get(pid, ()):
            raise NotHeld(key)
        return self._own.entries.by_key[name][VALUE]

    def set_value(self, key: Any, value: Any) -> None:
        """Change the value of ``key``, which a process of this node holds. The time of its registration stays."""
        name = encode_key(key)
        _, pid, _, time, rank = self._own.entries.by_key[name]
        self._put((name, pid, value, time, rank))
        self._update_view(name)

    def remove_keys(self, pid: Pid, keys: list[Key]) -> list[Effect]:
        for name in keys:
            if name in self._held.get(pid, ()):  # otherwise another process has registered it since ``pid`` exited
                self._remove(name)
        return []

    def stop_child(self, pid: Pid) -> None:
        """Release the names of ``pid``, a child that is being stopped, to its other runs, even those not yet known.

        It keeps a name that no other run has: a shutdown may take long.
        """
        if pid in self._held:
            self._stopping[pid] = None
            for name in list(self._held[pid]):
                if any(name in copy.entries.by_key for copy in self._copies.values()):
                    self._remove(name)

    def end_life(self, key: Any, life_ms: int) -> None:
        """Prefer every other entry to those of this life of a supervised child, which its supervisor is stopping."""
        name = encode_key(key)
        lives = self._ended_lives.get(name, ())
        if life_ms not in lives:
            self._ended_lives.pop(name, None)
            self._ended_lives[name] = (*lives, life_ms)[-ENDED_LIVES_MAX:]
            if len(self._ended_lives) > ENDED_NAMES_MAX:
                del self._ended_lives[next(iter(self._ended_lives))]
            self._update_view(name)

    def _is_one_child(self, name: Key, one: Entry, other: Entry) -> bool:
        """Whether a cluster supervisor will stop one of the two processes."""
        return are_runs_of_one_child(one, other) or self._has_ended(name, one) or self._has_ended(name, other)

    def _has_ended(self, name: Key, entry: Entry) -> bool:
        return name in self._ended_lives and life_of(entry) in self._ended_lives[name]

    def lookup(self, key: Any) -> tuple[Pid, Any] | None:
        entry = self.view.get(key if type(key) is str else encode_key(key))
        return None if entry is None else (entry[PID], entry[VALUE])

    def keys_of(self, pid: Pid) -> list[Any]:
        """Return the keys that ``pid`` holds. Cost: O(its keys) on its own node, O(all names) elsewhere."""
        if pid.node == self.me.node:
            return [decode_key(name) for name in self._held.get(pid, ())]
        return [decode_key(name) for name, entry in self.view.items() if entry[PID] == pid]

    def count(self) -> int:
        return len(self.view)

    # --- metadata

    def put_meta(self, key: Any, value: Any) -> None:
        """Set the metadata ``key`` on all nodes. ``flush`` sends it."""
        self.meta.write(encode_key(key), value, now_ms=self._now_ms)

    def delete_meta(self, key: Any) -> None:
        """Delete the metadata ``key`` on all nodes."""
        self.meta.write(encode_key(key), now_ms=self._now_ms)

    def flush(self) -> list[Effect]:
        written = self.meta.take_written()
        return [*super().flush(), *(Send(peer, ValuesUpdate(written)) for peer in self._greeted if written)]

    def on_message(self, peer: str, message: Any, now_ms: int) -> list[Effect]:
        if isinstance(message, ValuesUpdate):
            problems = self.meta.receive(message.values, now_ms)
            return [Emit(EntryUndecoded(peer, problem)) for problem in problems]
        return super().on_message(peer, message, now_ms)

    def _on_hello(self, peer: str, hello: StreamHello) -> list[Effect]:
        effects = super()._on_hello(peer, hello)
        if effects and self.meta.by_key:
            effects.append(Send(peer, ValuesUpdate(list(self.meta.by_key.values()))))
        return effects

    # --- replication

    def on_node_down(self, peer: str, now_ms: int) -> list[Effect]:
        self._replaced = {name: pid for name, pid in self._replaced.items() if pid.node != peer}
        return super().on_node_down(peer, now_ms)

    def _admit(self, peer: str, changes: list[Change]) -> list[Effect]:
        if are_plain(changes):
            return []
        return super()._admit(peer, changes)

    def _merge_current(self, copy: StreamCopy, entries: list[Change]) -> list[Effect]:
        return self.merge(copy, entries, of_node=True)  # it reads only their keys

    def merge(self, copy: StreamCopy, changes: list[Change], *, of_node: bool = False) -> list[Effect]:
        """Update the view, and remove the names of this node's processes that lose to an entry of ``copy``."""
        conflicts: list[Effect] = []
        view, entries, latest = self.view, copy.entries.by_key, 0
        written = self._own.sequence
        if not (self.has_listeners or self.awaited or self.hidden or copy.entries.undecoded):
            others = [each.entries.by_key for each in self._copies.values() if each is not copy]
            others.append(self._own.entries.by_key)
            changes, latest = show_unshared(view, entries, others, changes)  # usually no change is left
        for change in changes:
            name = change[KEY]
            theirs = entries.get(name)
            if theirs is not None and theirs[TIME] > latest:
                latest = theirs[TIME]
            self._update_view(name)
            ours = self._own.entries.by_key.get(name)
            if ours is not None and theirs is not None and (ours[PID] in self._stopping or ours[PID] in self._ended):
                self._remove(name)
            elif ours is not None:
                first = self._first_entry(name)
                if first is not ours and not self._is_one_child(name, first, ours):
                    conflicts += self._settle(name, first, ours)
        self._clock.observe(latest, self._now_ms)
        return [*self.flush(), *conflicts] if self._own.sequence != written else conflicts

    def _settle(self, name: Key, first: Entry, ours: Entry) -> list[Effect]:
        """Decide between ``first`` and ``ours``, which registered later. Only the node of the later one decides.

        If ``ours`` is chosen, it gets a rank before ``first``. Then all nodes prefer it, including those of earlier
        releases, and the node of ``first`` does not choose again.
        """
        if is_child(first) and is_child(ours):
            return self._stand_by(name, first[PID], ours)
        if self.choose is None or first[RANK] or is_child(ours) or not is_visible(first):
            return [self._lose(name, ours)]
        chosen = self.choose(name, first, ours)
        if chosen == first[PID]:
            return [self._lose(name, ours)]
        if chosen is None:
            self._remove(name)
            return [Emit(NameFreed(decode_key(name), first[PID]))]
        self._put((*ours[:RANK], rank_before(first)))
        self._update_view(name)
        return []

    def _stand_by(self, name: Key, winner: Pid, ours: Entry) -> list[Effect]:
        """Tell a child once that it has lost the name, and keep its entry.

        The winner may be another life of it that exits during its init. Then the supervisor keeps this one, if alive.
        """
        if self._winners.get(name) == winner:
            return []
        self._winners[name] = winner
        return [Emit(Conflict(decode_key(name), ours[VALUE], ours[PID], winner))]

    def _lose(self, name: Key, ours: Entry) -> Emit:
        winner = self._first_entry(name)[PID]
        self._remove(name)
        return Emit(Conflict(decode_key(name), ours[VALUE], ours[PID], winner))

    def _remove(self, name: Key) -> None:
        pid = self._own.entries.by_key[name][PID]
        self._drop(name)
        if pid not in self._held:
            self._stopping.pop(pid, None)
        self._replaced.pop(name, None)
        self._winners.pop(name, None)
        self._update_view(name)

    def _update_view(self, name: Key) -> None:
        """Put the first of all entries for ``name`` into the view. Cost: O(nodes)."""
        entries = [entry for copy in self._copies.values() if (entry := copy.entries.by_key.get(name)) is not None]
        if self._replaced and (replaced := self._replaced.get(name)):
            entries = [entry for entry in entries if entry[PID] != replaced]
        if (ours := self._own.entries.by_key.get(name)) is not None:
            entries.append(ours)
        if len(entries) > 1:
            entries.sort(key=lambda entry: (self._has_ended(name, entry), precedence(entry)))
        self._show(name, entries[0] if entries else None)

    def _show(self, name: Key, entry: Entry | None) -> None:
        """Put ``entry`` into the view, or into ``hidden``."""
        self.hidden.pop(name, None)
        if entry is not None and not is_visible(entry):
            self.hidden[name] = entry
            entry = None
        if self.has_listeners or self.awaited:
            before = self.view.get(name)
            if (before and before[PID]) != (entry and entry[PID]):
                self.changes.append((name, before, entry))
        if entry is not None:
            self.view[name] = entry
        else:
            self.view.pop(name, None)


# --- precedence: which entry holds a name


def parse_rank(rank: int) -> tuple[int, int]:
    """Return ``life`` and ``since`` of a rank."""
    return rank >> SINCE_BITS, rank & (1 << SINCE_BITS) - 1


def precedence(entry: Entry) -> tuple[int, int, int, Pid]:
    """Return the sort key of entries for one name. The least entry holds the name.

        rank 0               registered by a program              ordered by the time of the registration
        rank life | since    a child of a cluster supervisor      ordered by the time at which it was first requested
        rank ms | 0          chosen by ``resolve``                ordered before the entry that it was preferred to

    Invariant: all nodes order two entries in the same way, including nodes of earlier releases.

    The first registration wins. A child of a cluster supervisor is ordered by the time at which it was first requested,
    wherever it runs now.
    """
    _, pid, _, time, rank = entry
    if not rank:
        return (time >> COUNT_BITS, 0, time, pid)
    life_ms, since = parse_rank(rank)
    return (life_ms, since, 0, pid)


def life_of(entry: Entry) -> int:
    """Return when the supervised child with this entry was first requested, or 0 for any other process."""
    return parse_rank(entry[RANK])[0]


def are_runs_of_one_child(one: Entry, other: Entry) -> bool:
    """Whether a cluster supervisor will stop one of the two processes."""
    return is_child(one) and is_child(other) and life_of(one) == life_of(other)


def outranks(moved: Entry, held: Entry) -> bool:
    """Whether ``moved`` is of a child that has changed its node, and was requested before the child of ``held``."""
    return parse_rank(moved[RANK])[1] > FIRST_GENERATION and is_child(held) and life_of(moved) < life_of(held)


def is_child(entry: Entry) -> bool:
    """Whether a cluster supervisor has started the process."""
    return parse_rank(entry[RANK])[1] > 0


def rank_before(entry: Entry) -> int:
    """Return the rank that precedes ``entry``."""
    before_ms = precedence(entry)[0] - 1 or -1  # 0 would mean "no rank"
    return before_ms << SINCE_BITS
