"""Hooks of the Scheduler: what the core reports to its node, and what it asks of it.

Crashes and mistakes become structured log records and telemetry. Connections and calls to the node itself go to the
objects that handle them.
"""

import logging
from collections.abc import Callable, Hashable
from typing import Any

from zmqcluster import telemetry
from zmqcluster.core import Call, PeerConnection
from zmqcluster.errors import UsageError, find_process_exit
from zmqcluster.exits import Crashed, is_expected
from zmqcluster.ids import NodeName
from zmqcluster.integrations.sentry import NodeScope
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.runtime.forked_child import BACK_IN_LOOP, end_child_of_loop
from zmqcluster.runtime.overload import OverloadReports
from zmqcluster.runtime.remote.call_cycles import CycleSearch
from zmqcluster.runtime.remote.callers import tell_lost_callers
from zmqcluster.runtime.remote.service import NodeMessage
from zmqcluster.support.node_log import RateLimit, trace_of

_log = logging.getLogger("zmqcluster.process")

BLOCKING_ORM = (
    "A handler runs on the event loop, even a plain def. Make it an async def, and write await Model.objects.aget(...) "
    "or await sync_to_async(function)(...)."
)


def reason_of(error: BaseException) -> Any:
    """The exit reason of a process that ends with ``error``."""
    end = find_process_exit(error)
    if end is not None:
        return end.reason
    kind, trace = type(error).__name__, trace_of(error)
    if kind == "SynchronousOnlyOperation":  # Django speaks of an async context, which a plain def does not look like
        return Crashed(kind, f"{error} {BLOCKING_ORM}", f"{trace}{BLOCKING_ORM}\n", error)
    return Crashed(kind, str(error), trace, error)


class SchedulerHooks:
    """Called by the Scheduler of one node.

    Args:
        connections: returns the node's connections; None if it has no name or has not started.
        on_node_call: handles a call to the node itself.
        id_of_call: returns the id by which processes of other nodes reply to a call.
    """

    def __init__(
        self,
        connections: Callable[[], PeerConnections | None],
        on_node_call: Callable[[Call], None],
        id_of_call: Callable[[Call], int],
    ) -> None:
        self._connections = connections
        self.on_node_call = on_node_call
        self.id_of_call = id_of_call
        self.cycles = CycleSearch()
        self.overload = OverloadReports()
        self.on_overload = self.overload.add  # (reason, subject, count): see runtime/overload.py
        self.new_work_scope = NodeScope().new_work_scope
        self._logged = RateLimit()

    # --- processes

    def on_crash(self, process: Any, error: BaseException) -> Any:
        """A coroutine process raised ``error``: report it, and return the exit reason."""
        reason = reason_of(error)
        if not is_expected(reason):
            info = process.describe()
            label, names = info["label"], info["names"]
            _log.error(
                "process %r (%s) crashed: %r",
                process,
                ", ".join(map(str, (label, *names))),
                error,
                exc_info=error,
                extra={"zmqcluster": {"process": repr(process), "label": label, "names": names, "reason": reason}},
            )
            telemetry.emit("zmqcluster.process.crashed", process=process, label=label, names=names, reason=reason)
        return reason

    def on_abnormal_end(self, process: Any, reason: Any) -> None:
        """A process exits with a reason other than Normal while callers wait for deferred replies."""
        tell_lost_callers(process, reason)

    def on_unwind_error(self, process: Any, error: BaseException) -> None:
        """A process raised another exception while it was exiting."""
        if process.get_loop().is_closed():  # in a simulation: an await in a finally block cannot resume
            return
        if find_process_exit(error) is not None:  # the exit itself, which a task group may have wrapped
            return
        _log.warning("%r raised while it was exiting: %r", process, error, exc_info=error)

    def on_interrupt(self, error: BaseException) -> None:
        """A server raised KeyboardInterrupt or SystemExit."""
        _log.error("a server raised %r and ended", error)

    def on_child_back(self, error: BaseException | None, is_waiting: bool) -> None:
        """In a child that it has forked, a handler or a coroutine has returned, raised ``error``, or begun to wait."""
        end_child_of_loop(UsageError(BACK_IN_LOOP) if is_waiting else error)

    def on_long_mailbox(self, pid: Any, queued: int) -> None:
        """The unbounded mailbox of ``pid`` grew to ``queued`` messages; called again at twice as many."""
        _log.warning("%r has %d messages in its mailbox", pid, queued)
        telemetry.emit("zmqcluster.mailbox.long", pid=pid, queued=queued)

    def on_full_mailbox(self, pid: Any, bound: int) -> None:
        """The bounded mailbox of ``pid`` was full."""
        telemetry.emit("zmqcluster.mailbox.full", pid=pid, bound=bound)

    def on_late_call(self, server: Any, request: str, cycle: list[str], has_time: bool) -> None:
        """A call is about to time out (now, unless ``has_time``), and its server may be waiting for another one."""
        self.cycles.begin(server, request, cycle, has_time)

    def on_refused_cast(self, server: str, method: str, problem: object) -> None:
        """The server lacks the method of a cast, or its arguments do not fit. The cast is dropped."""
        if self._report_invalid(server, (server, method, str(problem))):
            _log.warning("%s dropped a cast of %r: %s", server, method, problem)

    def _report_invalid(self, subject: str, details: Hashable) -> bool:
        """Report an invalid message. Return whether to log its details: those that repeat are only counted."""
        is_new = self._logged.allows(details, self.overload.now_ms())
        self.overload.add("message_invalid", subject, 1, is_new)
        return is_new

    def on_unsendable_reply(self, server: Any, error: BaseException) -> None:
        """A reply cannot be encoded for the caller's node. The caller gets UnsendableReply."""
        _log.error("%s replied with a value that cannot be sent: %s", server, error)

    # --- connections

    def connect(self, node: str) -> PeerConnection | None:
        """The first use of ``node``: return a connection that waits for its session, or None."""
        connections = self._connections()
        return connections.connect_on_use(node) if connections else None

    def why_unreachable(self, node: str) -> str:
        """Return why ``connect`` returned None, as text. Raises ConfigError if ``node`` is not a node name."""
        NodeName.parse(node)
        if connections := self._connections():
            return connections.why_unreachable(node)
        return "this node cannot connect to others: it has no name, or is not started"

    def on_control(self, source: bytes, frame: bytes) -> None:
        """A control frame arrived."""
        if connections := self._connections():
            connections.on_control(source, frame)

    def on_connection_broken(self, connection: PeerConnection, problem: str) -> None:
        """The peer sent a frame that the protocol does not allow."""
        if connections := self._connections():
            connections.on_connection_broken(connection, problem)

    def on_undecodable(self, node: str, error: BaseException) -> None:
        """An envelope from ``node`` was malformed. It is dropped, and the session continues."""
        if self._report_invalid(node, (node, str(error))):
            _log.error("dropped an undecodable message from %s: %s", node, error)

    def on_node_message(self, message: Any) -> None:
        """A message from another node to this node itself arrived."""
        if isinstance(message, NodeMessage):
            message.on_arrival()
