"""Replica: a server that runs one replicated protocol core on this node.

    calls, Down, Exit ──┐                                  ┌─> (name, peer)      Send: in order, over the connection
    NodeUp, NodeDown ───┼──> Replica ──> core ──effects────┼─> gossip topic      Broadcast: may be lost
    PeerMessage, Gossip ┤       └── one flush per batch    ├─> the caller        Respond
    timer ──────────────┘                                  └─> ``on_event``      Emit

The core is stored in ``node_local``, where the processes of the node read it directly. They also write to some cores
directly, and then call ``notify_replica``.

When a replica crashes, its core stays there for the next replica. If none starts, the core is moved to another key, so
that nobody reads stale data.
"""

import logging
import time
from typing import Any, ClassVar, Protocol

from zmqcluster.core import Scheduler, at_end, current_scheduler, message, never_pause, parent
from zmqcluster.core import self as current_pid
from zmqcluster.errors import FrameTooLarge, UsageError
from zmqcluster.ids import Pid
from zmqcluster.network.discovery.meetings import need_everybody
from zmqcluster.network.node_identity import NAME_THE_NODE
from zmqcluster.network.protocol.core_driver import CoreDriver, Tick
from zmqcluster.network.protocol.effects import Core, Effect
from zmqcluster.network.protocol.node_events import Gossip, NodeDown, NodeUp
from zmqcluster.network.protocol.replication.digest_schedule import DigestSchedule
from zmqcluster.otp.server.system_server import SystemServer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import FAILURE
from zmqcluster.runtime.process import send, send_after
from zmqcluster.support.constants import SERVICES_PREFIX
from zmqcluster.support.frozen import frozen
from zmqcluster.support.node_local import NodeKey, ScopedKeys
from zmqcluster.support.system.clocks import host_suspended_s, real_monotonic_s

log = logging.getLogger("zmqcluster.cluster")

ABANDONED = ScopedKeys[Any]("abandoned:")  # by the name of a replica: its core, after the last replica has crashed
SUSPENDED_S_MIN = 0.1  # smaller differences come from reading two clocks one after the other
SUCCESSOR_S = 2.0  # a supervisor starts the next replica within milliseconds, unless it waits or has given up


@message(tag="replica.parcel")
@frozen
class PeerMessage:
    """``message`` from the core on ``node``."""

    node: str
    message: Any


@message(tag="replica.flush")
@frozen
class Flush:
    """Flush the core: all requests that arrived before this message are done."""


AFTER_SUSPENSION = (Tick, NodeDown)  # a host that was suspended gets one of these first


class BatchedCore(Core, Protocol):
    """A core that collects its updates until ``flush``, which is called once per batch of requests."""

    def flush(self) -> list[Effect]: ...


def replica_core[C](name: NodeKey[C]) -> C:
    """Return the core of the replica ``name`` on this node.

    Raises:
        UsageError: no such replica runs here.
    """
    try:
        return current_scheduler().node_local[name]
    except KeyError:
        kind, _, scope = name.removeprefix("zmqcluster.").partition(":")
        if scope.startswith("zmqcluster.limit:"):
            kind, scope = "limit", scope.partition(":")[2]
        scheduler = current_scheduler()
        kind = "strong registry" if kind == "strong" else kind
        problem = f"no {kind} {scope!r} runs on {scheduler.node}: "
        if FAILURE in scheduler.node_local:
            problem += f"the node has stopped its tree, because {scheduler.node_local[FAILURE]}"
        elif ABANDONED[name] in scheduler.node_local:
            problem += "it has crashed, and was not started again; the log says why"
        elif node().is_of_bus:
            problem += "that is the node of a Bus. With cluster = zc.client(...), write await cluster.arun(function)"
            problem += f". {NAME_THE_NODE}"
        elif node().is_client() and kind == "supervisor":
            problem += "pass its Workers to zc.client. A ClusterSupervisor without Workers needs a node of zc.run"
        elif node().is_client():
            problem += "pass it to zc.client" if kind == "limit" else "pass it, or its Workers, to zc.client"
        else:
            problem += "list it in the children of a supervisor there"
        raise UsageError(problem) from None


def core_before(name: str) -> Any:
    """Return the core of the replica ``name`` on this node that has crashed, if there was one."""
    node_local = current_scheduler().node_local
    return node_local.get(NodeKey[Any](name), node_local.pop(ABANDONED[name], None))


def notify_replica(name: str) -> None:
    """Tell the replica ``name`` on this node that its core was written to."""
    replica = running_replica(current_scheduler(), name)
    if replica is not None:  # otherwise it has crashed: its successor takes over the core as it is
        replica.notify_written()


def running_replica(scheduler: Scheduler, name: str) -> Replica | None:
    """Return the server of the replica ``name`` on the node of ``scheduler``, if it runs."""
    pid = scheduler.whereis(name)
    server = None if pid is None else scheduler.server_of(pid)
    return server if isinstance(server, Replica) else None


class Replica(CoreDriver, SystemServer):
    """Base class; the ``init`` of a subclass creates the core and calls ``run_core``."""

    BATCH_S: ClassVar[float] = 0.0  # how long changes wait for others after a flush

    _log = log
    _envelope = PeerMessage
    _core: BatchedCore
    _digests: DigestSchedule | None = None  # of the core, if it publishes any

    def run_core(self, name: str, core: BatchedCore) -> None:
        """Run ``core`` under ``name``, which is also its gossip topic, and tell it which nodes are connected."""
        never_pause()
        scheduler = self._scheduler = current_scheduler()
        if SERVICES_PREFIX not in name:  # a Bus connects to the instances that it calls
            need_everybody(scheduler)
        self._name = name
        self._key = NodeKey[BatchedCore](name)
        self._core = core
        self._node = node()
        self._me = current_pid()
        self._loop = scheduler.loop
        # Not the loop's clock, because that of uvloop counts a suspension itself on macOS.
        self._monotonic_s = self._loop.time if scheduler.virtual else real_monotonic_s
        self._epoch_s = 0.0 if scheduler.virtual else time.time() - self._monotonic_s()
        self._suspended_s = host_suspended_s()
        self._is_flush_due = False
        self._flushed_s = 0.0
        if self._node.gossip is not None:
            self._node.gossip.subscribe(name, self._me)
        self._node.monitor_sessions(self._me)
        scheduler.node_local[self._key] = core
        self._parent = parent()
        at_end(self._me, name, self._on_own_end)
        for peer in filter(self.may_have_replica, self._node.connected_nodes()):
            self.perform(core.on_node_up(peer, self.now_ms()))
        self._set_timer()

    def now_ms(self) -> int:
        """Return the wall clock time of the start plus the monotonic time since then."""
        return int((self._epoch_s + self._monotonic_s()) * 1000)

    def _count_suspension(self) -> None:
        """Add the time for which the host was suspended: the monotonic clock stood still, and the core must know."""
        suspended_s = host_suspended_s()
        if suspended_s - self._suspended_s >= SUSPENDED_S_MIN:
            self._epoch_s += suspended_s - self._suspended_s
            self._suspended_s = suspended_s

    def flush_soon(self) -> None:
        """Flush the core after the messages now in the mailbox, or after ``BATCH_S``, see ``is_flush_delayed``."""
        if self._is_flush_due:
            return
        self._is_flush_due = True
        if self.BATCH_S and self.is_flush_delayed():
            send_after(self.BATCH_S, self._me, Flush())
        else:
            send(self._me, Flush())

    def flush_now(self) -> None:
        """Send what was written to the core."""
        self._is_flush_due = False
        self._flushed_s = self._loop.time()
        self.perform(self._core.flush())

    def is_flush_delayed(self) -> bool:
        """Whether the next flush waits ``BATCH_S`` for more changes: by default within that time after the last one."""
        return self._loop.time() - self._flushed_s < self.BATCH_S

    def notify_written(self) -> None:
        """Called by any process of the node after it has written to the core."""
        self.on_written()
        if not self._is_flush_due:
            self.flush_soon()

    def may_have_replica(self, peer: str) -> bool:
        """Whether the core is told that ``peer`` is up."""
        return True

    def on_written(self) -> None:
        """Called after each write to the core, in the process that has written."""

    def on_session_ended(self, peer: str) -> None:
        """Called at node down, before the core's ``on_node_down``."""

    def on_info(self, message: Any) -> None:
        """Handle a message that is not meant for the core."""
        super().handle_info(message)

    def handle_info(self, message: Any) -> None:
        if isinstance(message, AFTER_SUSPENSION):
            self._count_suspension()
        now_ms = self.now_ms()
        match message:
            case PeerMessage(str() as peer, inner) | Gossip(peer, _, inner):
                self._on_peer_message(peer, inner, now_ms)
            case Flush():
                self.flush_now()
            case Tick():
                self._is_flush_due = False  # whoever was to flush may have crashed
                if self._digests is not None and (gossip := self._node.gossip) is not None:
                    gossip.pace(self._digests)
                self._on_tick(now_ms)
            case NodeUp(peer):
                if self.may_have_replica(peer):
                    self.perform(self._core.on_node_up(peer, now_ms))
            case NodeDown(peer):
                self.on_session_ended(peer)
                self.perform(self._core.on_node_down(peer, now_ms))
            case _:
                self.on_info(message)
                return
        self._set_timer()

    def _on_own_end(self, pid: Pid) -> None:
        """Called when this replica has exited. After a crash its supervisor starts another, unless it exits too."""
        if self._node.scheduler.node_local.get(self._key) is not self._core:
            return  # it was stopped, see remove_core
        if self._parent is None or not at_end(self._parent, self._name, self._abandon_core):
            self._abandon_core()
        self._loop.call_later(SUCCESSOR_S, self._abandon_core)

    def _abandon_core(self, _: Pid | None = None) -> None:
        """Hide the core from readers, unless another replica has started."""
        scheduler = self._node.scheduler
        node_local = scheduler.node_local
        if running_replica(scheduler, self._name) is None and node_local.get(self._key) is self._core:
            node_local[ABANDONED[self._name]] = node_local.pop(self._key)
            self.on_core_removed()

    def remove_core(self) -> None:
        """Remove the core from ``node_local``, because this replica stops permanently."""
        current_scheduler().node_local.pop(self._key, None)
        self.on_core_removed()

    def on_core_removed(self) -> None:
        """Called when the scope no longer runs on this node: the replica has stopped, or has no successor."""

    def _disconnect(self, peer: str) -> None:
        self._node.disconnect(peer)

    def _publish(self, inner: Any) -> None:
        try:
            self._node.publish(self._name, inner)
        except FrameTooLarge as problem:
            log.debug("%s: too large for gossip, the peers will fetch it: %s", self._name, problem)
