"""Replica of a cluster registry: the server that registers the processes of its node.

register, unregister ──> UniqueNames ──┬─> other nodes
                                       ├─> Registered, Unregistered    to the listeners of this node
                                       ├─> the processes in ``wait_for``
                                       └─> NameConflict                to a process of this node that lost its name
"""

import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from zmqcluster.cluster.map_replica import MapReplica
from zmqcluster.cluster.registry.protocol.unique_names import Conflict, NameFreed, UniqueNames
from zmqcluster.cluster.replica import notify_replica
from zmqcluster.cluster.replica_keys import REGISTRIES
from zmqcluster.core import DEFAULT_TIMEOUT_S, at_end, at_stop, call, current_scheduler, encode
from zmqcluster.core import self as current_pid
from zmqcluster.errors import AlreadyRegistered, ClusterError, EncodeError, NoProcessError, NotRegistered, Refusal
from zmqcluster.exits import NameConflict
from zmqcluster.ids import Pid
from zmqcluster.native.brief_text import outline
from zmqcluster.network.protocol.effects import Effect
from zmqcluster.network.protocol.replication import entries
from zmqcluster.network.protocol.replication.entries import PID, VALUE
from zmqcluster.network.protocol.replication.keys import Key, decode_key
from zmqcluster.network.protocol.replication.replication_messages import ValuesUpdate
from zmqcluster.network.protocol.replication.shared_values import UnsentValues
from zmqcluster.otp.registry_table import Entry, Registered, Unregistered, call_plain, notify
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import exit, spawn

log = logging.getLogger("zmqcluster.cluster")

PREFIX = REGISTRIES.prefix  # of the names under which replicas are registered

Resolve = Callable[[Any, Entry, Entry], Pid | None]  # (key, earlier entry, later entry) -> the winner


class RegistryServer(MapReplica):
    """The replica of one registry on one node."""

    BATCH_S = 0.001  # other nodes see a name a millisecond later, and many names share one message

    def init(
        self,
        scope: str,
        listeners: Iterable[str] = (),
        meta: Mapping[Any, Any] | None = None,
        resolve: Resolve | None = None,
    ) -> None:
        self._scope = scope
        self._listeners = tuple(listeners)
        self._resolve = resolve
        self._child_stopped = self._on_child_stopped  # one object for all children
        self._unsent_values: dict[str, UnsentValues] = {}  # by peer
        self._names = UniqueNames(current_pid(), digest_ms=node().timing.digest_ms)
        self._names = self.run_map(PREFIX + scope, self._names)
        self._names.attach_driver(None if resolve is None else self._choose, has_listeners=bool(self._listeners))
        self._names.meta.set_first(meta or {})
        self._names.make_registrar(self._node.scheduler.is_alive, self.register_now)

    @call
    def register(self, key: Any, pid: Pid, value: Any, rank: int) -> None:
        """Register ``pid``, a process of this node, under ``key``."""
        try:
            self.register_now(key, rank, pid, value)
        except (AlreadyRegistered, EncodeError, NoProcessError) as problem:
            raise Refusal(problem) from None

    def register_now(self, key: Any, rank: int, pid: Pid, value: Any = None) -> None:
        """``register`` without a message, for processes of this node. Raises the same errors."""
        if value is not None:
            encode(value)
        if not self._node.scheduler.is_alive(pid):
            raise NoProcessError(pid)
        self._names.register(key, pid, value, self.now_ms(), rank)
        if rank:
            at_stop(pid, self._name, self._child_stopped)
        if self._names.changed_holders or self._names.changes:
            self.on_written()
        if not self._is_flush_due:
            self.flush_soon()

    def register_child(self, key: Any, rank: int, pid: Pid) -> None:
        """``register_now`` for a child that a cluster supervisor of this node is starting.

        The supervisor calls ``flush_now`` before it sends the child's record, so both arrive in one frame.
        """
        self._names.register(key, pid, None, self.now_ms(), rank)
        at_stop(pid, self._name, self._child_stopped)
        at_end(pid, self._name, self._holder_ended)
        self._names.changed_holders.pop(pid, None)
        if self._names.changes:
            self._announce()
        if not self._is_flush_due:
            self._is_flush_due = True
            self._set_timer()  # for the digest, and for the flush if the supervisor crashes

    def _on_child_stopped(self, pid: Pid) -> None:
        """Called when its supervisor stops a child, even if this replica has crashed."""
        self._names.stop_child(pid)
        notify_replica(self._name)

    def _on_own_end(self, pid: Pid) -> None:
        self._names.registrar = None
        super()._on_own_end(pid)

    @call
    def unregister(self, key: Any, pid: Pid) -> None:
        """Remove ``key``, under which ``pid`` is registered."""
        try:
            self._names.unregister(key, pid)
        except (NotRegistered, EncodeError) as problem:
            raise Refusal(problem) from None
        self.on_written()
        self.flush_soon()

    # --- metadata

    def _send(self, peer: str, inner: Any) -> None:
        """Send a message. Metadata that is too large for one, or finds no room, waits in a transfer."""
        if type(inner) is not ValuesUpdate:
            super()._send(peer, inner)
        elif unsent := self._unsent_values.get(peer):
            unsent.add(inner.values)
        else:
            unsent = self._unsent_values[peer] = UnsentValues()
            unsent.add(inner.values)
            if self._has_room(peer):
                super()._send(peer, unsent.next_part())
            if unsent:
                super()._send(peer, unsent)

    def on_session_ended(self, peer: str) -> None:
        self._unsent_values.pop(peer, None)
        super().on_session_ended(peer)

    # --- what follows from changes of names

    def perform(self, effects: list[Effect]) -> None:
        super().perform(effects)
        if self._names.changes:
            self._announce()

    def on_written(self) -> None:
        super().on_written()
        if self._names.changes:
            self._announce()

    def _announce(self) -> None:
        """Notify the listeners of this node of changed names, and wake the processes in ``wait_for``."""
        for name, before, after in self._names.take_changes():
            key = decode_key(name)
            if before is not None:
                notify(self._listeners, Unregistered(self._scope, key, before[PID]))
            if after is not None:
                notify(self._listeners, Registered(self._scope, key, after[PID], after[VALUE]))
                for future in self._names.awaited.pop(name, ()):
                    if not future.done():
                        future.set_result(after[PID])

    def on_event(self, event: Any) -> None:
        match event:
            case Conflict(key, value, loser, winner):
                log.info("%s: %r keeps the name %r, and %r loses it", self._name, winner, key, loser)
                exit(loser, NameConflict(key, value, self._scope, winner))
            case NameFreed(key, other):
                spawn(_unregister, (self._name, other.node), key, other)
            case _:
                super().on_event(event)

    def _choose(self, name: Key, first: entries.Entry, second: entries.Entry) -> Pid | None:
        """Call the user's ``resolve``. Nobody is chosen if it raises, or returns another process."""
        key, holders = decode_key(name), [Entry(entry[PID], entry[VALUE]) for entry in (first, second)]
        pids = [holder.pid for holder in holders]
        assert self._resolve is not None
        try:
            chosen = call_plain(self._resolve, key, *holders)
        except Exception:
            log.exception("%s: resolve failed for %r, and both processes lose it: %r", self._name, key, pids)
            return None
        if chosen is None or chosen in pids:
            return chosen  # type: ignore[no-any-return]
        text = "%s: resolve chose %s for %r, and not one of %r: both lose it"
        log.error(text, self._name, outline(chosen), key, pids)
        return None


async def _unregister(registry: tuple[str, str], key: Any, pid: Pid) -> None:
    """Ask the registry of another node to remove the name of its process, if it still has it."""
    try:
        await current_scheduler().call(registry, (key, pid), DEFAULT_TIMEOUT_S, "unregister")
    except ClusterError as problem:
        log.info("%s: could not unregister %r of %r: %s", registry, key, pid, problem)
