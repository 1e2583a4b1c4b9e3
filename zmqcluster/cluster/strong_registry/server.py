"""Replica of a strong registry: it runs the core of one node, and stops the holders whose lease expires.

    register ──> StrongNames ──┬─ a majority lends the name ──> the caller gets the fencing token
                               └─ LeaseEnding ──> NameLost to the holder ──> Kill, if it has not ended in time
    the loop is blocked ─────────> the heartbeat thread renews the lease, and exits the OS process if it expires

Invariant: a holder exits before its lease expires, even if this replica has crashed or stopped and has no successor.
"""

import logging
import time
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, cast

from zmqcluster import core
from zmqcluster.cluster.map_replica import MapReplica
from zmqcluster.cluster.replica import SUCCESSOR_S, PeerMessage, running_replica
from zmqcluster.cluster.replica_keys import STRONG_REGISTRIES
from zmqcluster.cluster.strong_registry.etcd_voter import ETCD, SILENCE_MS_MIN, EtcdVoter
from zmqcluster.cluster.strong_registry.lease_expiry import NOT_RENEWED, LeaseExpiry, ThreadLease
from zmqcluster.cluster.strong_registry.peer_processes import LeaseFile, PeerProcesses
from zmqcluster.cluster.strong_registry.protocol.claims import LeaseEnding, NameHeld
from zmqcluster.cluster.strong_registry.protocol.held_names import OF_STRONG_NAMES, HeldNames
from zmqcluster.cluster.strong_registry.protocol.lease_messages import BATCH_MAX, LeaseBatch, user_key
from zmqcluster.cluster.strong_registry.protocol.strong_names import OtherVoters, StrongNames
from zmqcluster.cluster.strong_registry.protocol.voter import HeartbeatCounted, LeaseStarted, LeaseTooLong
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits
from zmqcluster.core import NoReply, call, message
from zmqcluster.errors import DecodeError, NoProcessError, Refusal, UsageError
from zmqcluster.exits import is_expected
from zmqcluster.ids import Pid
from zmqcluster.network.etcd.settings import Etcd
from zmqcluster.network.protocol.effects import Effect, Respond, Send
from zmqcluster.network.protocol.node_events import BlockedHeartbeat, NodeDown, NodeUp
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import is_alive, send

log = logging.getLogger("zmqcluster.cluster")

PREFIX = STRONG_REGISTRIES.prefix  # of the names under which replicas are registered
CHECK_MS_MAX = 50  # the loop's clock stops while the host sleeps; after that only GRACE_NS of heartbeat.pyx remains
PATIENCE_MS = 4_000  # how long a request waits for voters that are no longer silent

Ticket = tuple[str, int]  # names a request of a process: its node, and a count


@message(tag="strong.withdrawn")
@dataclass(frozen=True, slots=True)
class ClaimWithdrawn:
    """The caller of ``register`` does not wait any more, or releases its lock."""

    pid: Pid
    ticket: Ticket


class NextRequests(core.LocalMessage):
    """Handle requests that wait, and send what is for other nodes."""


class EtcdAnswer(core.LocalMessage):
    """An answer from etcd, which replaces the voters."""

    def __init__(self, message: Any) -> None:
        self.message = message


class StrongRegistryServer(MapReplica):
    """The replica of one registry on one node."""

    BATCH_S = 0.002  # delay before other nodes see a name, so that many names share one message

    def init(self, scope: str, voters: tuple[str, ...], watchdog: bool = True, backend: Etcd | None = None) -> None:
        here, scheduler, me = node(), core.current_scheduler(), core.self()
        self._scope = scope
        self._clock_ms = scheduler.lease_clock_ms
        wall_ms = self._clock_ms if scheduler.virtual else lambda: int(time.time() * 1000)
        silence_ms = here.timing.silence_ms
        if backend is not None:
            voters, silence_ms = (ETCD,), max(silence_ms, SILENCE_MS_MIN)
        self._limits = LeaseLimits.of(silence_ms)
        self._has_watchdog = watchdog
        self._is_recount_due = False
        self._watches_leases = True  # ``_watch_leases`` is to be called
        self._peers = PeerProcesses(here, self._on_death)
        self._requests: deque[Callable[[], list[Effect]]] = deque()  # queued requests, in arrival order
        self._batches: dict[str, list[Any]] = {}  # by peer
        self._is_busy = False  # NextRequests is in the mailbox
        self._lease_file = LeaseFile(me.node, PREFIX + scope, here.run_directories)
        is_silent = not self._lease_file.is_clear
        strong = StrongNames(scope, me, voters, self._limits, self.now_ms(), wall_ms, is_silent=is_silent)
        self.run_map(PREFIX + scope, HeldNames(me, strong, digest_ms=here.timing.digest_ms))
        if here.gossip is not None:
            here.gossip.watch_all()
        self._lease.update()
        self._loop.call_soon(self._watch_leases)  # a crashed predecessor may have left holders
        if here.gossip is not None and self._strong.voter is not None:
            here.gossip.watch_blocked(me)
        if backend is not None:
            self._join_etcd(backend)
        for peer in here.connected_nodes("connected"):
            self._on_peer_up(peer)
        silent_ms = 0 if self._strong.voter is None else self._strong.voter.silent_until_ms - self.now_ms()
        if silent_ms > 0:
            text = "%s: this voter starts granting names in %.1f s, once any lease from before its start has expired"
            log.info(text, self._name, silent_ms / 1000)

    @cached_property
    def _held(self) -> HeldNames:
        return cast(HeldNames, self._map)  # inherited if the previous replica crashed

    @cached_property
    def _strong(self) -> StrongNames:
        return self._held.strong

    @cached_property
    def _lease(self) -> ThreadLease:
        return ThreadLease(self._name, self._node, self._strong, ends_process=self._has_watchdog)

    @cached_property
    def _expiry(self) -> LeaseExpiry:
        return LeaseExpiry(self._name, self._node, self._strong, self._limits)

    def now_ms(self) -> int:
        """Return the time of the clock by which leases count."""
        return self._clock_ms()

    # --- requests

    @call
    def register(self, name: Key, pid: Pid, value: Any, waits: bool, within_ms: int | None, ticket: Ticket) -> NoReply:
        """Register ``pid``, a process of this node; the reply is its fencing token."""
        _check_name(name)
        until_ms = None if waits and within_ms is None else self._until_ms(within_ms)
        self._request_for(
            pid,
            lambda caller: self._strong.register(
                caller, ticket, name, pid, value, self.now_ms(), until_ms, waits=waits
            ),
        )
        return NoReply()

    @call
    def set_lock(
        self, name: Key, pid: Pid, requester: Key | None, waits: bool, within_ms: int | None, ticket: Ticket
    ) -> NoReply:
        """Lock ``name`` for ``pid``, at once if it or its requester has the lock already; reply the fencing token."""
        until_ms = None if waits and within_ms is None else self._until_ms(within_ms)

        self._request_for(
            pid,
            lambda caller: self._strong.lock(
                caller, ticket, name, pid, self.now_ms(), until_ms, waits=waits, requester=requester
            ),
        )
        return NoReply()

    def _request_for(self, pid: Pid, request: Callable[[Any], list[Effect]]) -> None:
        """Handle a request by which ``pid`` may become a holder; ``request`` takes the caller."""
        caller = core.caller()

        def run() -> list[Effect]:
            if not is_alive(pid):
                return [Respond(caller, Refusal(NoProcessError(pid)))]
            self._held.add_holder(pid)
            self._node.scheduler.mark_leased(pid)
            return request(caller)

        self._request(run)

    @call
    def unregister(self, name: Key, pid: Pid) -> NoReply:
        """Release ``name``; the reply comes when others can have it."""
        _check_name(name)
        self._held.remove_name(name, pid)
        caller, until_ms = core.caller(), self._until_ms(None)
        self._request(lambda: self._strong.unregister(caller, name, pid, self.now_ms(), until_ms))
        return NoReply()

    @call
    def del_lock(self, name: Key, pid: Pid, requester: Key | None) -> NoReply:
        """Undo one ``set_lock`` of ``pid``. After the last one the reply comes when others can have the lock."""
        caller, until_ms = core.caller(), self._until_ms(None)
        self._request(lambda: self._strong.unlock(caller, name, pid, requester, self.now_ms(), until_ms))
        return NoReply()

    @call
    def locate(self, name: Key, within_ms: int | None) -> NoReply:
        """Reply (pid, token) of the holder, as a majority confirms them, or None."""
        caller, until_ms = core.caller(), self._until_ms(within_ms)
        self._request(lambda: self._strong.locate(caller, name, self.now_ms(), until_ms))
        return NoReply()

    def _request(self, request: Callable[[], list[Effect]]) -> None:
        """Handle ``request`` now, or after those that wait.

        If thousands come at once, the answers of voters must not wait behind them in the mailbox: they renew the lease.
        """
        if self._is_busy:
            self._requests.append(request)
        else:
            self._act(request())

    def _send_batches(self) -> None:
        """Send the batches. What results from the messages now in the mailbox is sent as the next batch."""
        self._is_busy = True
        send(self._me, NextRequests())
        for peer in list(self._batches):
            self._send_batch(peer)

    def _send_batch(self, peer: str) -> None:
        super()._send(peer, LeaseBatch(tuple(self._batches.pop(peer))))

    def _take_requests(self) -> None:
        if self._requests:
            effects: list[Effect] = []
            for _ in range(min(len(self._requests), BATCH_MAX)):
                effects += self._requests.popleft()()
            self._act(effects)
        self._is_busy = False
        if self._requests or self._batches:
            self._send_batches()

    def is_flush_delayed(self) -> bool:
        """Other nodes can wait for a name, and those that register many would be woken for each."""
        return True

    def _until_ms(self, within_ms: int | None) -> int:
        """Return when a request has to be answered; by default late enough for voters that have just started."""
        return self.now_ms() + (self._limits.hold_ms + PATIENCE_MS if within_ms is None else within_ms)

    def handle_info(self, message: Any) -> None:
        kind = type(message)  # patterns take longer, and most messages are of the first two kinds
        if kind is NextRequests:
            if self._requests or self._batches:
                self._take_requests()
            else:
                self._is_busy = False
            return
        if kind is PeerMessage and type(message.message) is LeaseBatch and type(message.node) is str:
            self._on_peer_message(message.node, message.message, self._clock_ms())
            self._set_timer()
            return
        super().handle_info(message)
        match message:
            case NodeUp(peer):
                self._on_peer_up(peer)
            case NodeDown(peer):
                self._peers.on_node_down(peer)

    # --- etcd instead of voters

    @property
    def _etcd(self) -> EtcdVoter | None:
        return cast(EtcdVoter | None, self._strong.leases.outside_voter)  # inherited if the previous replica crashed

    def _join_etcd(self, backend: Etcd) -> None:
        scheduler, dest = self._node.scheduler, (self._name, self._me.node)
        if scheduler.virtual:
            raise UsageError("no etcd can be reached in virtual time: leave out backend= there")
        if self._etcd is None:
            etcd = EtcdVoter(
                *(backend, self._scope, self._me.node, self._limits),
                lambda answer: scheduler.deliver(dest, EtcdAnswer(answer)),
            )
            self._strong.leases.outside_voter = etcd
            if self._lease.table is not None:
                etcd.renew_while_blocked(self._lease.table, partial(self._lease.acks_of, ETCD))
        self._act(self._strong.on_node_up(ETCD, self.now_ms()))

    def _send(self, peer: str, inner: Any) -> None:
        if peer == ETCD:
            if self._etcd is not None:  # else this replica ends
                self._etcd.on_message(inner)
        else:
            super()._send(peer, inner)

    def terminate(self, reason: Any) -> Any:
        super().terminate(reason)
        return self._close_etcd() if is_expected(reason) else None

    def _close_etcd(self) -> Awaitable[None] | None:
        etcd = self._etcd
        self._strong.leases.outside_voter = None
        return None if etcd is None else etcd.close(self._node.scheduler.is_alive)

    def _abandon_core(self, _: Pid | None = None) -> None:
        super()._abandon_core(_)
        if self._node.scheduler.node_local.get(self._key) is not self._core:
            self._close_etcd()

    # --- proof of death

    def _on_peer_up(self, peer: str) -> None:
        if self._strong.voter is not None:
            self._peers.on_node_up(peer)

    def _on_death(self, peer: str) -> None:
        """Free the names of a node whose OS process has ended; a lost connection alone does not prove that."""
        self._act(self._strong.on_death(peer, self.now_ms()))

    def _note_lessee(self, peer: str) -> None:
        """Record, for this voter's next incarnation, which OS process may hold names now."""
        if self._strong.voters:
            self._lease_file.add(peer, self._peers.pid_of(peer))

    def _act(self, effects: list[Effect]) -> None:
        self.perform(self._held.publish(effects))
        self._set_timer()

    def on_info(self, message: Any) -> None:
        if isinstance(message, EtcdAnswer):
            self._act(self._strong.on_message(ETCD, message.message, self.now_ms()))
            return
        if isinstance(message, BlockedHeartbeat):
            self._act(self._strong.on_heartbeat(message.node, message.incarnation, message.number, self.now_ms()))
            return
        if isinstance(message, ClaimWithdrawn):
            self._request(lambda: self._withdraw(message.pid, message.ticket))
        else:
            super().on_info(message)

    def _withdraw(self, pid: Pid, ticket: Ticket) -> list[Effect]:
        effects: list[Effect] = []
        for claim in list(self._strong.claims.of_pid.get(pid, {}).values()):
            if ticket in claim.tickets[pid]:
                self._held.remove_name(claim.name, pid)
                effects += self._held.withdraw(claim, pid, ticket)
        return effects

    # --- holders

    def perform(self, effects: list[Effect]) -> None:
        others: list[Effect] = []
        for effect in effects:
            if type(effect) is Send and type(effect.message) in OF_STRONG_NAMES and effect.peer != ETCD:  # most are
                batch = self._batches.setdefault(effect.peer, [])
                batch.append(effect.message)
                if len(batch) == BATCH_MAX:
                    self._send_batch(effect.peer)  # the peer handles it while this node continues
            else:
                others.append(effect)
        if others or self._map.backlog or self._map.has_unsent:
            super().perform(others)
        if self._batches and not self._is_busy:
            self._send_batches()
        if self._map.changed_holders:
            self.on_written()
        if not self._strong.claims.held:
            self._lease.drop_lenders()
        if self._strong.leases.is_changed:
            self._lease.update()

    def on_event(self, event: Any) -> None:
        match event:
            case NameHeld(claim):  # it is in the view already
                self._lease.add_lenders(claim.granted)
                self._expiry.guard()
                if not self._watches_leases:
                    self._watches_leases = True
                    self._loop.call_soon(self._watch_leases)
            case LeaseEnding(claim, left_ms):
                self._expiry.end(claim, left_ms, NOT_RENEWED)
            case OtherVoters(peer, voters):
                log.error(
                    "%s: no name is registered, because voters= differs by more than one node. Here: %s. On %s: %s",
                    *(self._name, list(self._strong.voters) or "not given", peer, list(voters) or "not given"),
                )
            case LeaseStarted(peer):
                self._note_lessee(peer)
            case HeartbeatCounted():
                self._lease.acknowledge(event)
            case LeaseTooLong(peer, hold_ms):
                log.error(
                    "%s: no name is granted to %s, whose timing= is slower than that of this voter: %d and %d ms",
                    *(self._name, peer, hold_ms, self._limits.hold_ms),
                )
            case _:
                super().on_event(event)

    def _watch_leases(self) -> None:
        """Stop the holders whose lease is about to expire, and schedule the next check.

        After a pause of the OS process a holder may be ready before this timer: see ``LeaseExpiry.guard``.
        """
        if running_replica(self._node.scheduler, self._name) is not self:
            return  # see _end_orphans
        now_ms, claims = self.now_ms(), self._strong.claims
        self._act(self._strong.end_leases(now_ms))
        self._watches_leases = bool(claims.held)
        if self._watches_leases:
            wait_ms = max(1, claims.next_end_ms - now_ms)
            if not self._node.scheduler.virtual:
                wait_ms = min(wait_ms, CHECK_MS_MAX)
            self._loop.call_later(wait_ms / 1000, self._watch_leases)

    def _on_own_end(self, pid: Pid) -> None:
        super()._on_own_end(pid)
        self._peers.close()
        end_ms = self._strong.claims.first_end_ms()
        if end_ms is None:
            self._lease.remove()
            return
        if self._node.scheduler.node_local.get(self._key) is not self._core:
            self._end_orphans()  # this replica was stopped: another one would know nothing of them
            return
        left_s = (end_ms - self._limits.ending_ms - self.now_ms()) / 1000
        self._loop.call_later(min(max(0.0, left_s), SUCCESSOR_S), self._end_orphans)

    def _end_orphans(self) -> None:
        """Stop the holders, unless another replica has taken over their leases."""
        successor = running_replica(self._node.scheduler, self._name)
        if isinstance(successor, StrongRegistryServer) and successor._strong is self._strong:
            return
        left_ms = self._limits.ending_ms if self._strong.voters else 0
        for claim in list(self._strong.claims.held.values()):
            if any(map(is_alive, claim.tickets)):
                self._expiry.end(claim, left_ms, "the registry has stopped")
        self._loop.call_later(left_ms / 1000, self._remove_lease)

    def _remove_lease(self) -> None:
        """Disarm the watchdog, now that the holders have exited. A new registry has its own lease."""
        if running_replica(self._node.scheduler, self._name) is None:
            self._lease.remove()

    def remove_holder(self, pid: Pid) -> None:
        super().remove_holder(pid)
        if not self._is_recount_due and self._lease.ends_within(self._limits.ending_ms, self.now_ms()):
            self._is_recount_due = True  # once for all that were signalled, maybe thousands
            self._loop.call_soon(self._recount_lenders)

    def _recount_lenders(self) -> None:
        self._is_recount_due = False
        if running_replica(self._node.scheduler, self._name) is self:
            self._lease.recount_lenders()


def _check_name(name: Key) -> None:
    """Refuse a name that this node cannot decode. Another node may request one for a process of this node."""
    try:
        user_key(name)
    except DecodeError as error:
        raise Refusal(error) from None
