"""Local view of strong names, on every node that runs the registry, and the host of its ``StrongNames``.

    StrongNames ──NameHeld──> own stream {x: P1} ──> copies on the other nodes ──> view {x: P1, y: P2}, read by lookups

Each node publishes the names that its own processes hold, as every replicated map does. A lookup sends no message,
and may be some milliseconds old; after a partition it may be as old as the partition. Invariant: of two entries for one
name the view has the one with the greater fencing token.

The hello of a replica is the sign that its node runs this registry. No other node gets the messages of strong names.
"""

from typing import Any

from zmqcluster.cluster.strong_registry.protocol.claims import Claim, NameHeld
from zmqcluster.cluster.strong_registry.protocol.lease_messages import LastToken, LeaseBatch, VoterList, is_lock
from zmqcluster.cluster.strong_registry.protocol.strong_names import FROM_VOTER, TO_VOTER, StrongNames
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit
from zmqcluster.network.protocol.replication.entries import KEY, TIME, Change, Entry
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.network.protocol.replication.replicated_map import DIGEST_MS, ReplicatedMap
from zmqcluster.network.protocol.replication.replication_messages import StreamHello
from zmqcluster.network.protocol.replication.stream_copy import StreamCopy
from zmqcluster.network.protocol.replication.undecoded_entries import is_visible

OF_STRONG_NAMES = TO_VOTER | FROM_VOTER | {LastToken, VoterList}


class HeldNames(ReplicatedMap):
    """The replica of one node. An entry is (name, pid, value, fencing token, 0)."""

    def __init__(self, me: Pid, strong: StrongNames, *, digest_ms: int = DIGEST_MS) -> None:
        super().__init__(me, digest_ms=digest_ms)
        self.strong = strong
        self.view: dict[Key, Entry] = {}

    def restart(self, me: Pid) -> None:
        super().restart(me)
        self.strong.restart(self._now_ms)

    # --- inputs of a core

    def on_message(self, peer: str, message: Any, now_ms: int) -> list[Effect]:
        if type(message) is not LeaseBatch:
            return super().on_message(peer, message, now_ms)
        self._now_ms = now_ms
        if peer not in self._up:
            return []
        return self.publish(self.strong.on_messages(peer, message.messages, now_ms))

    def on_node_down(self, peer: str, now_ms: int) -> list[Effect]:
        return self.publish(self.strong.on_node_down(peer, now_ms)) + super().on_node_down(peer, now_ms)

    def on_tick(self, now_ms: int) -> list[Effect]:
        self._now_ms = now_ms
        return self.publish(self.strong.on_tick(now_ms)) + super().on_tick(now_ms)

    def deadline_ms(self) -> int:
        return min(self.strong.deadline_ms(), self._interval_end_ms or 0)

    def _is_unsettled(self) -> bool:
        return True  # ``withdraw`` and ``restart`` take the time of the last tick

    def _on_hello(self, peer: str, hello: StreamHello) -> list[Effect]:
        """A new replica of ``peer`` runs: what was sent to the one before may be lost, so the lease is restarted."""
        effects = super()._on_hello(peer, hello)
        return effects + self.publish(self.strong.on_node_up(peer, self._now_ms)) if effects else []

    # --- the names of this node

    def publish(self, effects: list[Effect]) -> list[Effect]:
        """Put the names into the view that processes of this node hold now. Locks are not published."""
        for effect in effects:
            if type(effect) is Emit and type(effect.event) is NameHeld:
                claim = effect.event.claim
                if not is_lock(claim.name):
                    entry = claim.name, claim.pid, claim.value, claim.token, 0
                    self._put(entry)
                    if claim.name not in self.view or self.view[claim.name][TIME] <= claim.token:
                        self.view[claim.name] = entry
        return effects

    def add_holder(self, pid: Pid) -> None:
        """Let the driver watch ``pid``, which has a claim now."""
        self.changed_holders[pid] = None

    def is_holder(self, pid: Pid) -> bool:
        return super().is_holder(pid) or pid in self.strong.claims.of_pid

    def remove_name(self, name: Key, pid: Pid) -> None:
        """Take ``name`` of ``pid`` out of the view."""
        if name in self._held.get(pid, ()):
            self._drop(name)
            self._update_view(name)

    def remove_pid(self, pid: Pid) -> list[Effect]:
        effects = super().remove_pid(pid)
        published = self._held.get(pid, {})  # the rest of them, which follows in steps
        claims = [claim for claim in self._claims_of(pid) if claim.name not in published]
        return effects + [effect for claim in claims for effect in self.withdraw(claim, pid)]

    def remove_keys(self, pid: Pid, keys: list[Key]) -> list[Effect]:
        effects: list[Effect] = []
        for name in keys:
            self.remove_name(name, pid)
            claim = self.strong.claims.held.get(name)
            if claim is not None and claim.pid == pid:
                effects += self.withdraw(claim, pid)
        return effects

    def withdraw(self, claim: Claim, pid: Pid, ticket: Any = None) -> list[Effect]:
        """Release ``claim``, unless other processes share it. If this node alone decides, the next has it at once."""
        if self.strong.claims.leave(claim, pid, ticket):
            return []
        return self.publish(self.strong.withdraw(claim, self._now_ms))

    def _claims_of(self, pid: Pid) -> list[Claim]:
        return list(self.strong.claims.of_pid.get(pid, {}).values())

    # --- the view

    def merge(self, copy: StreamCopy, changes: list[Change], *, of_node: bool = False) -> list[Effect]:
        for change in changes:
            self._update_view(change[KEY])
        return []

    def _update_view(self, name: Key) -> None:
        streams = [self._own.entries, *(copy.entries for copy in self._copies.values())]
        entries = [stream.by_key[name] for stream in streams if name in stream.by_key]
        latest = max(entries, key=lambda entry: entry[TIME], default=None)
        if latest is not None and is_visible(latest):
            self.view[name] = latest
        else:
            self.view.pop(name, None)
