"""``BusPublisher``: the calls of ``bus.publish`` that the core cannot finish by itself. See native/bus/publisher.pxi.

A message passes through the *outbox*, the bounded queue from the callers of a Bus to its node's event loop. The outbox
belongs to the *attachment*, which ties an open Bus to its node. A *plain* message is one without ``wait=True``.

A blocking ``publish`` waits for the start of the Bus, and while a subscription or the outbox is full. If it is called
on an event loop, it waits for no subscription. Some callers would wait forever even for the outbox: one on the node's
own loop, a handler of logging, and a signal handler that has interrupted the start. They use the *reserve* instead,
which is additional room in the outbox, and cannot publish with ``wait=True``. Beyond the reserve, messages are dropped.
"""

import asyncio
import logging
import sys
from collections.abc import Callable
from functools import partial
from math import inf
from types import FrameType

from zmqcluster.bus.awaits import AWAIT_CHECKS
from zmqcluster.bus.checks import check_flag, checked_name, checked_timeout, checked_topic
from zmqcluster.bus.headers import checked_headers, encode_headers
from zmqcluster.bus.lifecycle.attachment import CLOSED, BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.outbox import Unsent
from zmqcluster.core import BasePublisher, Delivery, allocate_slot
from zmqcluster.errors import ClusterError, ConfigError, NoConnectionError, UsageError
from zmqcluster.network.transport.shared_memory.sharing import PROCESS
from zmqcluster.program.host.node_host import HOST
from zmqcluster.runtime.introspection import variable_in
from zmqcluster.support.forks import fork_lock
from zmqcluster.support.frozen import frozen
lazy from zmqcluster.bus.waiting_calls import WaitingCall

log = logging.getLogger("zmqcluster.bus")

allocate_shared = partial(allocate_slot, PROCESS)  # a long broadcast is written where the subscribers of this host read

DROPPED = (
    "Bus(%r) has dropped %d messages, which are a gap: its outbox was full, and a handler of logging or code on the "
    "node's event loop cannot wait"
)
IN_LOGGING = "a handler of logging must not block, so it cannot publish with wait=True. The message was not sent"


class BusPublisher(BasePublisher):
    """Publishes for one Bus, in any thread. The core calls these methods."""

    checked_headers = staticmethod(checked_headers)
    encode_headers = staticmethod(encode_headers)

    def __init__(self, lifetime: Lifetime) -> None:
        super().__init__(lifetime, HOST, allocate_shared, AWAIT_CHECKS)
        self._lifetime = lifetime

    def checked(self, topic: object, retain: object) -> str:
        """Return the topic as a plain ``str``. Raises ConfigError."""
        check_flag(retain, "retain")
        return checked_topic(topic)

    def checked_wait(self, wait: object, timeout_s: object, queue: object) -> float:
        """Check a call with ``wait=True``, ``timeout_s`` or ``queue``, and return its timeout. Raises ConfigError."""
        if wait is not None:
            check_flag(wait, "wait")
        if queue is not None:
            _checked_queue(queue)
        if not wait and queue is not None:
            raise ConfigError("queue names the group for which the call waits, so it needs wait=True")
        if not wait:
            raise ConfigError("timeout_s limits the wait for subscribers, so it needs wait=True")
        return checked_timeout(timeout_s)

    def may_trace(self) -> bool:
        """A record of the log gets no span, because the export of that span may log the next record."""
        return current_log_call() is None

    def publish_slow_path(self, message: Delivery) -> None:
        """Publish when the Bus is not open, a subscription or the outbox is full, or the value is to be retained."""
        attachment = self._lifetime.running()
        log_call = current_log_call()
        if log_call is not None:
            self._publish_record(log_call, message)
        elif self._lifetime.is_open_only_to_caller() and asyncio._get_running_loop() is not None:
            publish_or_drop(self._lifetime.started(will_block=False), message)
        elif attachment is not None and attachment.is_stopped_by_wait():
            publish_or_drop(attachment, message)
        else:
            attachment = self._lifetime.attachment()
            try:
                if _must_wait(attachment, message, may_wait=asyncio._get_running_loop() is None):
                    _waiting_call(attachment, message, inf).block()
                else:
                    _enqueue(attachment, message)
            except (UsageError, NoConnectionError):
                HOST.end_daemon_thread()
                raise

    def _publish_record(self, log_call: LogCall, message: Delivery) -> None:
        """A record that the Bus cannot take goes to stderr. An exception would end whatever has logged it."""
        try:
            attachment = self._lifetime.running()
            if attachment is None and (log_call.is_of_node or HOST.is_exiting or HOST.has_exited):
                raise UsageError(CLOSED)
            if attachment is None:
                attachment = self._lifetime.started(will_block=False, only_sends=False)
            publish_or_drop(attachment, message)
        except ClusterError:
            if not log_call.use_last_resort():
                raise

    def on_published_after_exit(self) -> None:
        """Stop the node that a late handler of ``atexit`` has started by publishing, because nothing else would."""
        if not self._lifetime.blocks_count and current_log_call() is None:
            HOST.stop()

    async def await_slow_path(self, message: Delivery) -> None:
        """``publish_slow_path`` for a task. The core also calls this if the caller is a process, or a link is busy."""
        attachment = await self._lifetime.async_attachment()
        outbox = attachment.outbox
        if _must_wait(attachment, message, may_wait=True):
            await _waiting_call(attachment, message, inf).wait()
            return
        is_routed = not message.is_retained and outbox.route_at_once(message)
        has_waited = not is_routed and await _enqueue_from_task(attachment, message)
        if not has_waited and outbox.turns.is_over():  # a task that publishes in a loop must let other tasks run
            await outbox.turns.pass_on()

    def wait_for_room(self, message: Delivery, timeout_s: float, queue: str | None) -> None:
        """``publish_slow_path`` with ``wait=True``."""
        if current_log_call() is not None:
            raise UsageError(IN_LOGGING)
        attachment = self._lifetime.attachment()
        if queue is not None:
            attachment.close_at_sigterm()
        try:
            _waiting_call(attachment, message, timeout_s, queue).block()
        except (UsageError, NoConnectionError):
            HOST.end_daemon_thread()
            raise

    async def await_room(self, message: Delivery, timeout_s: float, queue: str | None) -> None:
        """``wait_for_room`` for a task."""
        attachment = await self._lifetime.async_attachment()
        if queue is not None:
            attachment.close_at_sigterm(asyncio.current_task())
        if not attachment.outbox.offer_booked(message, queue):
            await _waiting_call(attachment, message, timeout_s, queue).wait()
        elif attachment.outbox.turns.is_over():
            await attachment.outbox.turns.pass_on()


def _must_wait(attachment: BusAttachment, message: Delivery, *, may_wait: bool) -> bool:
    """Return whether a plain message must wait for a full subscription. One that cannot wait may cause a gap."""
    if attachment.outbox.admit(message):
        return False
    if not may_wait:
        message.never_wait()
    return bool(message.can_wait)


def _checked_queue(queue: object) -> str:
    return checked_name(queue, "the name of a queue")


def _waiting_call(
    attachment: BusAttachment, message: Delivery, timeout_s: float, queue: str | None = None
) -> WaitingCall:
    queue = None if queue is None else _checked_queue(queue)
    with fork_lock:  # a forked child would wait forever for an import that is half done
        from zmqcluster.bus.waiting_calls import WaitingCall  # most programs never wait

    return WaitingCall(attachment, message, timeout_s, queue, _step_for(attachment, message))


def _enqueue(attachment: BusAttachment, message: Delivery) -> None:
    """Block while the outbox is full, and until a retained value is accepted."""
    sent = attachment.outbox.put_message(_step_for(attachment, message), message, message.is_retained)
    try:
        if sent is not None:
            attachment.portal.result(sent)
    finally:
        del sent  # as in ``Portal.result``


async def _enqueue_from_task(attachment: BusAttachment, message: Delivery) -> bool:
    """Return whether the task had to wait. A task on the node's loop always waits, or the outbox would never run."""
    is_on_loop = asyncio._get_running_loop() is attachment.portal.loop
    sent = attachment.outbox.put_message(_step_for(attachment, message), message, message.is_retained or is_on_loop)
    try:
        if sent is not None:
            await attachment.portal.outcome(sent)
        return sent is not None
    finally:
        del sent


def publish_or_drop(attachment: BusAttachment, message: Delivery) -> None:
    """Publish for a caller that cannot wait, even for the start. Raises only if the Bus has ended or is closing."""
    message.never_wait()
    attachment.outbox.put_or_drop(_step_for(attachment, message), message, partial(_report_dropped, attachment))


def _step_for(attachment: BusAttachment, message: Delivery) -> Callable[[Delivery], None]:
    """Return the function with which the node's loop publishes ``message``.

    The function is chosen in advance, because an attempt to route the message clears ``is_retained``.
    """
    return partial(_publish_retained if message.is_retained else _publish, attachment)


def _publish(attachment: BusAttachment, message: Delivery) -> None:
    attachment.endpoint.topics.publish(message)


def _publish_retained(attachment: BusAttachment, message: Delivery) -> None:
    attachment.endpoint.publish_retained(message)


def _report_dropped(attachment: BusAttachment, dropped: Unsent) -> None:
    attachment.endpoint.report_unsent(dropped)
    log.warning(DROPPED, attachment.scope, sum(dropped.values()))


# --- a ``publish`` by a handler of logging

# These modules call a handler under a lock. Others of Loguru do not count: ``@logger.catch`` wraps whole programs.
LOGGING_MODULES = frozenset({"logging", "logging.handlers", "loguru._handler"})
NODE_LOGGERS = frozenset({"zmqcluster", "asyncio"})


@frozen
class LogCall:
    """A call of a logger that is under way. It has a ``record`` if it has passed through the module ``logging``."""

    record: logging.LogRecord | None

    @property
    def is_of_node(self) -> bool:
        """Whether a node or its loop may have logged the record. Starting a node for it would log another."""
        return self.record is not None and self.record.name.partition(".")[0] in NODE_LOGGERS

    def use_last_resort(self) -> bool:
        """Write the record to stderr, as ``logging`` does if there is no handler. Return False without a record."""
        if self.record is None:
            return False
        is_routine = self.is_of_node and self.record.levelno < logging.WARNING
        if logging.lastResort is not None and not is_routine:
            logging.lastResort.handle(self.record)
        return True


def current_log_call() -> LogCall | None:
    """Return the innermost call of a logger that has led to the caller, if any.

    A handler of logging must never wait for the node. It holds its lock while it publishes, and if the node's thread
    logs meanwhile, that thread waits for the lock. The stack is only read where ``publish`` would wait or trace.
    """
    found = None
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if str(frame.f_globals.get("__name__")) in LOGGING_MODULES:
            record = variable_in(frame, "record")
            if isinstance(record, logging.LogRecord):
                return LogCall(record)
            found = LogCall(None)
        frame = frame.f_back
    return found
