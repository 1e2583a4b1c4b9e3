"""``Lifetime``: when a Bus starts and closes. It runs from its first use or ``with`` block, until ``close`` or the end
of its last block. Each such run is one ``BusAttachment`` to a node.

A forked child opens an attachment of its own. So does a Bus without a block whose node has ended, such as a test's.
Each node of a simulation stands for a program, and has a separate ``BusUsage`` of the Bus.

Servers may outlive the block of ``main``. After a close they get a further attachment, which only sends, and which ends
with its node.

Rule: under its lock nobody logs or waits. A handler of logging may want that lock while it holds its own.
"""

import asyncio
import logging
import sys
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import copy
from functools import partial
from typing import NoReturn
from weakref import WeakKeyDictionary

from zmqcluster.bus.awaits import require_asyncio, shield_if_cancelled
from zmqcluster.bus.checks import check_history_bytes, check_scope, checked_timeout
from zmqcluster.bus.lifecycle.attachment import CLOSED, BusAttachment
from zmqcluster.bus.lifecycle.callers import is_server_calling, simulated_node
from zmqcluster.bus.lifecycle.node_choice import NodeChoice
from zmqcluster.bus.lifecycle.own_node import BusOptions
from zmqcluster.bus.lifecycle.signals import cancel_if_terminated, forget_block
from zmqcluster.core import Scheduler
from zmqcluster.errors import ConfigError, NoConnectionError, UsageError
from zmqcluster.program.host.host_thread import check_not_finalizing
from zmqcluster.program.host.node_host import HOST
from zmqcluster.program.settings import complete
from zmqcluster.runtime.lazy_nodes import current_test
from zmqcluster.support.forks import call_in_gunicorn_worker, check_fork, reset_in_child
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.bus")

REOPENED = (
    "Bus(%r) starts again without its services and retained values, which have ended with its node or that node's "
    "event loop: serve and publish them again, or keep that loop running"
)
RESTARTED = (
    "AsyncBus(%r) was restarted by a supervisor, without its handlers, services, consumers and retained values. Only "
    "servers that restart with it register theirs again. To keep the others, list the Bus in the topmost supervisor"
)
PRELOADED = (
    "Bus(%r): this worker lacks what was started before its fork, which runs only in gunicorn's master: %.500s. "
    "Start that in the hook post_worker_init, or leave out --preload"
)
INTERRUPTED = "this signal handler has interrupted the start of the bus, so it cannot wait: only publish or close there"
ON_OTHER_NODE = (
    "AsyncBus({!r}) cannot be the child of a supervisor, because it is already open on a node of its own: "
    "start the supervisor before you use the Bus"
)

USAGES: NodeKey[WeakKeyDictionary[Lifetime, BusUsage]] = NodeKey("bus.usages")  # of a simulated node


class BusUsage:
    """The state of a Bus in one program. The lock of its ``Lifetime`` guards the changes.

    Attributes:
        current: its latest attachment, until the close of that has finished.
        node: the node of its supervisor, or its simulated node.
        blocks_count: the number of ``with`` blocks and supervisors that keep it open.
        has_lost_state: its supervisor has closed it while the program goes on, and it had handlers or retained values.
    """

    def __init__(self, node: Scheduler | None = None) -> None:
        self.current: BusAttachment | None = None
        self.node = node
        self.blocks_count = 0
        self.has_lost_state = False
        self._is_closed = False
        self._test = current_test()  # in which it was closed
        self._of_servers: BusUsage | None = None

    @property
    def is_closed(self) -> bool:
        """A close lasts only until the end of its test, because a module's Bus serves many tests."""
        return self._is_closed and self._test is current_test()

    def mark_closed(self) -> BusAttachment | None:
        self._is_closed = True
        self._test = current_test()
        return self.current

    def running_attachment(self) -> BusAttachment | None:
        attachment = self.current
        if attachment is None:
            return None
        attachment.check()
        return None if attachment.has_ended else attachment

    def required_node(self) -> Scheduler | None:
        """A real program may go on after its node has stopped, but a simulated node never gets a successor."""
        if self.node is not None and self.node.has_left and self.node is not simulated_node():
            self.node = None
        return self.node

    def of_servers(self) -> BusUsage:
        """Return the usage through which servers send while this one is closed."""
        if self._of_servers is None:
            self._of_servers = BusUsage()
        self._of_servers.node = self.node
        return self._of_servers

    def attachments(self) -> list[BusAttachment]:
        usages = [self] if self._of_servers is None else [self, self._of_servers]
        return [each.current for each in usages if each.current is not None]


def _is_usable(attachment: BusAttachment) -> bool:
    return attachment.is_open and not attachment.portal.has_lost_loop


class Lifetime(BusUsage):
    """It is itself the usage of the real program, so that the core finds ``current`` without a call."""

    def __init__(
        self, scope: str, options: BusOptions, shutdown_s: float | None, history_bytes: int, *, is_blocking: bool
    ) -> None:
        super().__init__()
        check_scope(scope)
        checked_timeout(shutdown_s, "shutdown_s")
        check_history_bytes(history_bytes)
        self.scope = str.__str__(scope)
        self._node_choice = NodeChoice(self.scope, options, is_blocking=is_blocking)
        self._name = options.get("name")
        self._shutdown_s = shutdown_s
        self._history_bytes = history_bytes
        self._is_tool = False
        self._lock = threading.RLock()
        reset_in_child(self._forget_parent)

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        """The program has dropped its Bus, and each subscription, request and stream of it."""
        if not is_finalizing():  # at that point, the variables of modules may already be None
            for attachment in self.attachments():
                attachment.on_dropped()

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"a Bus cannot be pickled: write zc.Bus({self.scope!r}) in the other process, or in a module")

    def use_for_tool(self) -> None:
        """Before its start: it is the Bus of a command, which ``watch_programs`` and ``subscribers`` leave out."""
        self._is_tool = True

    def use_for_json(self) -> None:
        """Before its start: it is the only Bus of a gateway whose peers write bytes in Base64."""
        self._node_choice.announce_base64()

    def prefer_thread(self) -> None:
        self._node_choice.prefer_thread()

    def expect_threads(self) -> None:
        self._node_choice.expect_threads()

    def _usage(self) -> BusUsage:
        """Return the usage of the caller's program."""
        scheduler = simulated_node()
        if scheduler is None:
            return self
        usages = scheduler.node_local.setdefault(USAGES, WeakKeyDictionary())
        if self not in usages:
            usages[self] = BusUsage(scheduler)
        return usages[self]

    def attachment(self) -> BusAttachment:
        """Return the open attachment, after its start if necessary."""
        attachment = self.started(will_block=True)
        attachment.portal.check_may_block()
        if attachment.is_caller_assigning_node():
            raise UsageError(INTERRUPTED)
        if not attachment.is_open:
            attachment.portal.wait_for(attachment.opened)
            self._check_start(attachment)
        return attachment

    async def async_attachment(self, *, only_sends: bool = True) -> BusAttachment:
        require_asyncio()
        attachment = self.started(will_block=False, only_sends=only_sends)
        if not attachment.is_open:
            await attachment.portal.until_done(attachment.opened)
            self._check_start(attachment)
        return attachment

    async def attachment_to_receive(self) -> BusAttachment:
        """``async_attachment`` for a subscription, which would end if the node gave way."""
        self._node_choice.expect_receiving()
        return await self.async_attachment(only_sends=False)

    async def attachment_for_handler(self) -> BusAttachment:
        """``attachment_to_receive`` for a handler or a service, which runs until it is stopped."""
        require_asyncio()
        self._node_choice.expect_receiving()
        self._node_choice.leave_kept_node(self.current, has_block=False)
        return await self.async_attachment(only_sends=False)

    @property
    def has_block(self) -> bool:
        return self._usage().blocks_count > 0

    @property
    def has_closed(self) -> bool:
        """Whether it is closed, and that has finished."""
        usage = self._usage()
        attachment = usage.current
        return usage.is_closed and (attachment is None or attachment.has_ended)

    def is_open_only_to_caller(self) -> bool:
        """Return whether the Bus is closed, but the caller is a server."""
        return self._usage().is_closed and is_server_calling()

    def running(self) -> BusAttachment | None:
        """Return the attachment that is open or starting, if any."""
        check_fork()
        return self._usage().running_attachment()

    def started(self, *, will_block: bool, only_sends: bool = True) -> BusAttachment:
        """Return the attachment that is open or starting, after beginning a start if necessary."""
        check_fork()
        attachment = self.current
        if attachment is not None and not self._is_closed and _is_usable(attachment):
            return attachment
        usage = self._usage()
        is_of_servers = only_sends and usage.is_closed and is_server_calling()
        if is_of_servers:
            usage = usage.of_servers()
        attachment = usage.current
        if attachment is not None and _is_usable(attachment):
            return attachment
        HOST.end_daemon_thread()
        check_not_finalizing()
        usage.running_attachment()
        new = self._new_attachment(is_listed=not (self._is_tool or is_of_servers))
        return new.assign_node(partial(self._start, usage, will_block=will_block))

    def _start(self, usage: BusUsage, new: BusAttachment, *, will_block: bool) -> BusAttachment:
        """Return ``new``, unless another attachment is open or starting."""
        with self._lock:
            ended = usage.current
            if usage.is_closed:
                raise UsageError(CLOSED)
            if ended is not None and ended.portal.error is None:
                return ended
            if ended is not None and ended.portal.error is not None and usage.blocks_count and ended.was_opened:
                has_given_way = ended.may_move and not HOST.is_exiting
                if not has_given_way:
                    raise copy(ended.portal.error)
            was_closed = usage._is_closed
            usage._is_closed = False
            usage.current = new
            has_block = usage.blocks_count > 0
        self._node_choice.assign_node(new, usage.required_node(), has_block=has_block, will_block=will_block)
        if not was_closed:
            self._warn_of_lost_state(ended)
        return new

    def shutdown_s(self) -> float:
        """Return the argument of the Bus, or else the setting."""
        if self._shutdown_s is not None:
            return self._shutdown_s
        _, settings = complete({})
        return settings.shutdown_s

    def _new_attachment(self, *, is_listed: bool) -> BusAttachment:
        return BusAttachment(self.scope, self.shutdown_s(), self._history_bytes, self._name, is_tool=not is_listed)

    def _warn_of_lost_state(self, ended: BusAttachment | None) -> None:
        if ended is not None and ended.was_opened and ended.endpoint.has_state and ended.failure is not None:
            log.warning(REOPENED, self.scope)

    def _check_start(self, attachment: BusAttachment) -> None:
        """Raise what the start has raised. The next use tries again."""
        if not attachment.was_opened:
            HOST.wait_if_idle(attachment.shutdown_s)
            attachment.opened.result()

    def begin_block(self) -> None:
        """If it is interrupted, the block does not count."""
        usage = self._usage()
        usage.running_attachment()
        lost = None
        is_counted = False
        try:
            with self._lock:
                earlier = usage.current
                if earlier is not None and not usage.blocks_count and (usage._is_closed or earlier.has_ended):
                    if not usage._is_closed:
                        lost = earlier
                    earlier.outbox.retire()
                    usage.current = None
                usage._is_closed = False
                usage.blocks_count += 1
                is_counted = True
            self._warn_of_lost_state(lost)
        except BaseException:
            if is_counted:
                self.end_block()
            raise

    def begin_async_block(self) -> None:
        if asyncio._get_running_loop() is not None:
            self._node_choice.leave_kept_node(self.current, has_block=True)
        self.begin_block()

    def begin_supervised_block(self, scheduler: Scheduler) -> None:
        """``begin_block`` for the child of a supervisor. The Bus uses this node for as long as that node runs.

        Raises:
            ConfigError: the Bus has other settings than this node, or is already open on another node.
        """
        self._node_choice.check_supervisor_node(scheduler)
        usage = self._usage()
        attachment = usage.running_attachment()
        if attachment is not None and not usage.is_closed and attachment.uses_other_node_than(scheduler):
            raise ConfigError(ON_OTHER_NODE.format(self.scope))
        usage.node = scheduler
        self.begin_block()
        if usage.has_lost_state:
            usage.has_lost_state = False
            log.warning(RESTARTED, self.scope)

    def last_block_with_tasks(self) -> BusAttachment | None:
        """Return the attachment if the block that ends is its last, and has to wait for the work of queue groups."""
        usage = self._usage()
        attachment = usage.current
        if attachment is None or usage.blocks_count != 1 or not attachment.outbox.required_queues:
            return None
        return attachment if attachment.may_wait_for_tasks() else None

    def end_block(self, failure: Exception | None = None, error_type: object = None) -> BusAttachment | None:
        """As ``begin_close``, if this was the last block. If it is interrupted, the block still counts."""
        usage = self._usage()
        if not usage.blocks_count:  # the block began on a simulated node, and ends outside, as the simulation closes
            return None
        is_counted = True
        try:
            with self._lock:
                usage.blocks_count -= 1
                is_counted = False
                attachment = None if usage.blocks_count else usage.mark_closed()
            if attachment is not None:
                usage.has_lost_state = failure is not None and attachment.is_open and attachment.endpoint.has_state
                attachment.on_block_ended(error_type)
                attachment.close(failure)
        except BaseException:
            if not is_counted:
                with self._lock:
                    usage.blocks_count += 1
            raise
        return attachment

    def begin_close(self) -> BusAttachment | None:
        """Return the attachment to wait for. Until its services have drained, it can still be used. Idempotent."""
        usage = self._usage()
        with self._lock:
            attachment = usage.mark_closed()
        if attachment is not None:
            attachment.close()
        return attachment

    @asynccontextmanager
    async def closing(self) -> AsyncIterator[None]:
        """A block for a web server's lifespan, which does not start the Bus. Unsent messages are only logged."""
        self._node_choice.use_server_loop(asyncio.get_running_loop())
        self.begin_block()
        try:
            yield
        finally:
            await self.until_closed(self.end_block(), may_raise=False)

    async def until_closed(self, attachment: BusAttachment | None, *, may_raise: bool) -> None:
        """Wait for the result of ``end_block`` or ``begin_close``, and finish the close."""
        if attachment is not None and not attachment.waits_for_caller():
            with shield_if_cancelled():
                await attachment.until_closed()
            self.finish_close(attachment, may_raise=may_raise)
            if may_raise:
                await cancel_if_terminated()

    def finish_close(self, attachment: BusAttachment, *, may_raise: bool) -> None:
        usage = self._usage()
        with self._lock:
            if usage.current is attachment:
                usage.current = None
        forget_block(attachment)  # the node's thread could not restore the signal's action
        HOST.wait_if_idle(attachment.shutdown_s)
        unreached = attachment.closed.result()
        if unreached and may_raise:
            raise NoConnectionError(", ".join(unreached), "the bus has ended before its messages were confirmed")

    def _forget_parent(self) -> None:
        # Only a web worker is expected to take over from its parent. The children of a Pool, even a worker's, are not.
        if self.current is not None and self.current.is_open and (names := self.current.endpoint.function_names()):
            call_in_gunicorn_worker(partial(log.warning, PRELOADED, self.scope, ", ".join(names)))
        self._lock = threading.RLock()
        for attachment in self.attachments():
            attachment.disown()
        self.current = None
        self.node = None
        self._of_servers = None
