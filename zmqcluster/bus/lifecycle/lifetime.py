"""``Lifetime``: when a Bus starts and closes. It runs from its first use or ``with`` block, until ``close`` or the end
of its last block. Each such run is one ``BusAttachment`` to a node.

A forked child opens an attachment of its own. So does a Bus without a block whose node has ended, such as a test's.
Rule: under its lock nobody logs or waits. A handler of logging may want that lock while it holds its own.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import copy
from functools import partial
from typing import NoReturn
from weakref import WeakSet

from zmqcluster.bus.awaits import require_asyncio, shield_if_cancelled
from zmqcluster.bus.checks import check_history_bytes, check_scope, checked_timeout
from zmqcluster.bus.lifecycle.attachment import CLOSED, BusAttachment
from zmqcluster.bus.lifecycle.node_choice import NodeChoice
from zmqcluster.bus.lifecycle.own_node import BusOptions
from zmqcluster.errors import NoConnectionError, UsageError
from zmqcluster.program.host.host_thread import check_not_finalizing
from zmqcluster.program.host.node_host import HOST
from zmqcluster.program.settings import complete
from zmqcluster.runtime.current_test import current_test
from zmqcluster.support.forks import after_resets, check_fork, forked_by, reset_in_child

__all__ = ["Lifetime"]

log = logging.getLogger("zmqcluster.bus")

REOPENED = (
    "Bus(%r) starts again without its services and retained values, which have ended with its node or that node's "
    "event loop: serve and publish them again, or keep that loop running"
)
PRELOADED = (
    "Bus(%r): this worker lacks what was started before its fork, which runs only in gunicorn's master: %.500s. "
    "Start that in the hook post_worker_init, or leave out --preload"
)
INTERRUPTED = "this signal handler has interrupted the start of the bus, so it cannot wait: only publish or close there"


class Lifetime:
    def __init__(
        self, scope: str, options: BusOptions, shutdown_s: float | None, history_bytes: int, *, is_blocking: bool
    ) -> None:
        self.current: BusAttachment | None = None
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
        self.blocks_count = 0
        self._is_closed = False
        self._test = current_test()  # in which it was closed
        _lifetimes.add(self)

    def __del__(self) -> None:
        """The program has dropped its Bus, and each subscription, request and stream of it."""
        if self.current is not None:
            self.current.on_dropped()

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

    async def async_attachment(self) -> BusAttachment:
        require_asyncio()
        attachment = self.started(will_block=False)
        if not attachment.is_open:
            await attachment.portal.until_done(attachment.opened)
            self._check_start(attachment)
        return attachment

    async def attachment_to_receive(self) -> BusAttachment:
        """``async_attachment`` for a subscription, a handler or a service, which would end if the node gave way."""
        self._node_choice.expect_receiving()
        return await self.async_attachment()

    @property
    def has_closed(self) -> bool:
        """Whether it is closed, and that has finished."""
        attachment = self.current
        return self._is_closed and self._test is current_test() and (attachment is None or attachment.has_ended)

    def running(self) -> BusAttachment | None:
        """Return the attachment that is open or starting, if any."""
        attachment = self.current
        if attachment is None:
            return None
        attachment.check()
        return None if attachment.has_ended else attachment

    def started(self, *, will_block: bool) -> BusAttachment:
        """Return the attachment that is open or starting, after beginning a start if necessary."""
        check_fork()
        attachment = self.current
        if attachment is not None and attachment.is_open and not attachment.portal.has_lost_loop:
            return attachment
        HOST.end_daemon_thread()
        check_not_finalizing()
        self.running()
        return self._new_attachment().assign_node(partial(self._start, will_block=will_block))

    def _start(self, new: BusAttachment, *, will_block: bool) -> BusAttachment:
        """Return ``new``, unless another attachment is open or starting."""
        with self._lock:
            ended = self.current
            if self._is_closed and self._test is current_test():
                raise UsageError(CLOSED)
            if ended is not None and ended.portal.error is None:
                return ended
            if ended is not None and ended.portal.error is not None and self.blocks_count and ended.was_opened:
                has_given_way = ended.may_move and not HOST.is_exiting
                if not has_given_way:
                    raise copy(ended.portal.error)
            was_closed = self._is_closed
            self._is_closed = False
            self.current = new
            has_block = self.blocks_count > 0
        self._node_choice.assign_node(new, has_block=has_block, will_block=will_block)
        if not was_closed:
            self._warn_of_lost_state(ended)
        return new

    def _new_attachment(self) -> BusAttachment:
        shutdown_s = self._shutdown_s
        if shutdown_s is None:
            _, settings = complete({})
            shutdown_s = settings.shutdown_s
        return BusAttachment(self.scope, shutdown_s, self._history_bytes, self._name, is_tool=self._is_tool)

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
        self.running()
        lost = None
        is_counted = False
        try:
            with self._lock:
                if self.current is not None and not self.blocks_count and (self._is_closed or self.current.has_ended):
                    if not self._is_closed:
                        lost = self.current
                    self.current.outbox.retire()
                    self.current = None
                self._is_closed = False
                self.blocks_count += 1
                is_counted = True
            self._warn_of_lost_state(lost)
        except BaseException:
            if is_counted:
                self.end_block()
            raise

    def end_block(self) -> BusAttachment | None:
        """As ``begin_close``, if this was the last block. If it is interrupted, the block still counts."""
        is_counted = True
        try:
            with self._lock:
                self.blocks_count -= 1
                is_counted = False
                attachment = None if self.blocks_count else self._mark_closed()
            if attachment is not None:
                attachment.close()
        except BaseException:
            if not is_counted:
                with self._lock:
                    self.blocks_count += 1
            raise
        return attachment

    def begin_close(self) -> BusAttachment | None:
        """Return the attachment to wait for. Until its services have drained, it can still be used. Idempotent."""
        with self._lock:
            attachment = self._mark_closed()
        if attachment is not None:
            attachment.close()
        return attachment

    def _mark_closed(self) -> BusAttachment | None:
        self._is_closed = True
        self._test = current_test()
        return self.current

    @asynccontextmanager
    async def closing(self) -> AsyncIterator[None]:
        """A block that does not start the Bus. Unsent messages are only logged."""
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

    def finish_close(self, attachment: BusAttachment, *, may_raise: bool) -> None:
        with self._lock:
            if self.current is attachment:
                self.current = None
        HOST.wait_if_idle(attachment.shutdown_s)
        unreached = attachment.closed.result()
        if unreached and may_raise:
            raise NoConnectionError(", ".join(unreached), "the bus has ended before its messages were confirmed")

    def after_fork(self) -> None:
        self._lock = threading.RLock()
        if self.current is not None:
            self.current.disown()
            self.current = None


_lifetimes: WeakSet[Lifetime] = WeakSet()


def _after_fork() -> None:
    inherited = [each.current.endpoint for each in _lifetimes if each.current is not None and each.current.is_open]
    for each in _lifetimes:
        each.after_fork()
    # Only a web worker is expected to take over from its parent. The children of a Pool, even a worker's, are not.
    if forked_by() == "Arbiter.spawn_worker":
        for endpoint in inherited:
            if names := endpoint.function_names():
                after_resets(partial(log.warning, PRELOADED, endpoint.scope, ", ".join(names)))


reset_in_child(_after_fork)
