"""``SharedNode``: a node that a Bus has started, and that all Buses with equal arguments use. It stops with the last.

While it runs it holds a lease: its registration with ``HOST``, which keeps the thread of the nodes alive if it needs
that, and stops it when the program exits.
"""

import asyncio
import concurrent.futures
import logging
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.own_node import BusOptions, dial_round_s, has_addresses, own_node, unreached_addresses
from zmqcluster.core import Scheduler
from zmqcluster.errors import UsageError
from zmqcluster.network.discovery.end_notes import CRASH
from zmqcluster.program.client_options import JOIN_S_MAX
from zmqcluster.program.host.futures import settle
from zmqcluster.program.host.lease import Lease
from zmqcluster.program.host.node_host import HOST
from zmqcluster.program.running_node import running_node
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.broadcasts.stopping import BusRules
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.shutdown import ShutdownTime
from zmqcluster.runtime.node import Node
from zmqcluster.support.forks import ForkStage, guard_forks, precede_other_hooks, reset_in_child

log = logging.getLogger("zmqcluster.bus")

NOT_CLOSED = (
    "Bus(%r) was still open when its event loop ended, so its last messages may be lost: "
    "write `async with zc.AsyncBus(...) as bus:`, or `await bus.close()`"
)
FORK_WAIT_S_MAX = 10.0  # the start may need a lock of the thread that forks

SHARED_NODES: list[SharedNode] = []  # the host's lock guards it, and the attachments of each
reset_in_child(SHARED_NODES.clear)


class SharedNode:
    """The node of the Buses whose arguments are ``options``, and compare as ``key``.

    Attributes:
        loop_of_program: the loop on which it runs; None for the host's thread.
    """

    def __init__(
        self,
        options: BusOptions,
        key: object,
        shutdown_s: float,
        loop_of_program: asyncio.AbstractEventLoop | None,
        *,
        sends_base64: bool,
    ) -> None:
        self.options = options
        self.key = key
        self.loop_of_program = loop_of_program
        self.node: Node | None = None
        self._sends_base64 = sends_base64
        self._lease = Lease(self._run, shutdown_s, is_of_bus=True, gives_way=self._may_all_move)
        self._earlier: list[SharedNode] = []
        self._attachments: list[BusAttachment] = []
        self._joined: Scheduler | None = None
        self._unreached: list[str] = []
        self._last: BusAttachment | None = None  # whose close stops the node

    @property
    def is_stopping(self) -> bool:
        return self._lease.is_released

    @property
    def is_cancelled(self) -> bool:
        return self._lease.is_cancelled

    def _may_all_move(self) -> bool:
        return all(attachment.may_move for attachment in self._attachments)

    def attachments(self) -> list[BusAttachment]:
        return list(self._attachments)

    def openings(self) -> list[Future[None]]:
        return [attachment.opened for attachment in list(self._attachments)]

    def start(self, attachment: BusAttachment, earlier: list[SharedNode]) -> None:
        """Start it after the ``earlier`` ones have stopped, which may have its name. Otherwise as ``add``."""
        precede_other_hooks()
        self._earlier = earlier
        HOST.start(self._lease, self.loop_of_program)
        self.add(attachment)
        if self not in SHARED_NODES:
            SHARED_NODES.append(self)
        self._lease.ended.add_done_callback(self._on_ended)

    def add(self, attachment: BusAttachment) -> None:
        """The caller holds the lock. Idempotent."""
        if attachment not in self._attachments:
            self._attachments.append(attachment)
        attachment.use_own_node(self, self.loop_of_program or self._lease.loop)
        if self._joined is not None:
            attachment.open_on(self._joined)

    async def deliver(self, attachment: BusAttachment, deadline: ShutdownTime) -> list[str]:
        """Wait for the subscribers of a Bus, and name who was not reached. For the last, the node's stop does that."""
        if self._joined is None:
            return []
        driver = self._joined.node_local[BROADCAST_DRIVER]
        scope = attachment.endpoint.topics.scope
        outbox = attachment.outbox
        if not outbox.has_published and not driver.stopping.has_handed_over(scope, outbox.opened_s):
            return []
        if self._stop_if_last(attachment):
            driver.stopping.await_at_stop(scope)
            return []

        async def wait_for(awaited: Callable[[], list[str]]) -> None:
            await deadline.wait_until(
                lambda: not (awaited() or driver.addressing.has_unassigned),
                lambda: [f"the broadcasts to {node}" for node in awaited()],
                deadline.limit_s,
            )

        return await driver.stopping.close_scope(scope, outbox.opened_s, lambda: attachment.is_interrupted, wait_for)

    def _stop_if_last(self, attachment: BusAttachment) -> bool:
        """Return whether it is the only Bus. Then it stays so, because a new one starts another node."""
        with HOST.lock:
            is_last = self._attachments == [attachment]
            if is_last:
                self._lease.release()
        return is_last

    def release(self, attachment: BusAttachment, left_s: float, on_released: Callable[[list[str]], None]) -> None:
        """On the loop: a Bus has ended. After the last, stop within ``left_s``, and name who was not reached."""
        with HOST.lock:
            self._attachments.remove(attachment)
            is_last = not self._attachments
            if is_last:
                self._lease.release()
        if is_last:
            self._last = attachment
            self._lease.time.begin(left_s)
            self._lease.ended.add_done_callback(lambda _: on_released(self._unreached))
        else:
            on_released([])

    def abandon(self, attachment: BusAttachment) -> None:
        """An attachment has given up on the blocked loop. If it is the only one, the exit need not wait once more."""
        if self._stop_if_last(attachment):
            HOST.abandon(self._lease)

    async def _run(self, lease: Lease) -> None:
        await wait_until(lambda: all(each._lease.ended.done() for each in self._earlier), None)
        self._earlier = []
        self.node = own_node(self.options)
        if self._sends_base64:
            self.node._become_base64_sender()
        async with running_node(self.node, None, (), lease.time) as node:
            stopping = node.scheduler.node_local[BROADCAST_DRIVER].stopping
            rules = BusRules(
                may_be_alone=not has_addresses(node),
                unreached_addresses=partial(unreached_addresses, node),
                time_left_s=lambda: lease.time.left_s,
                dial_round_s=dial_round_s(node),
                is_interrupted=lambda: self._last is not None and self._last.is_interrupted,
            )
            stopping.use_for_bus(rules)
            await wait_until(lambda: not stopping.is_joining(), JOIN_S_MAX)
            with HOST.lock:
                self._joined = node.scheduler
                for attachment in self._attachments:
                    attachment.open_on(node.scheduler)
            with suppress(asyncio.CancelledError):  # the loop ends, and waits for this task
                await lease.until_released()
            await self._close_attachments()
            node.scheduler.node_local[CRASH] = "" if self._last is None else self._last.crash()
        self._unreached = stopping.unreached

    async def _close_attachments(self) -> None:
        with HOST.lock:
            self._lease.release()
            attachments = list(self._attachments)
        for attachment in attachments:
            attachment.close_for_node()
        await wait_until(lambda: not self._attachments, None)

    def _on_ended(self, ended: Future[None]) -> None:
        """Attachments are left if the start has failed, or if the host has given up on the loop."""
        with HOST.lock:
            if self not in SHARED_NODES:  # ``start`` was repeated
                return
            SHARED_NODES.remove(self)
            attachments = list(self._attachments)
        error = ended.exception()
        if self._joined is None:
            error = error or UsageError("the event loop has ended during the start of the bus")
        elif error is not None:
            log.error("the node of a Bus has failed", exc_info=error)
        for attachment in attachments:
            attachment.fail(error or attachment.portal.node_ended())
            settle(attachment.closed, [])
            if self._joined is not None and self._joined.loop.is_closed():
                log.warning(NOT_CLOSED, attachment.scope)


@contextmanager
def _no_start_under_way() -> Iterator[None]:
    """A handler of logging does not wait for the start. A child would inherit the imports of that start half done."""
    if not HOST.is_own_thread():
        in_thread = [each for each in list(SHARED_NODES) if each.loop_of_program is None]
        concurrent.futures.wait([opened for each in in_thread for opened in each.openings()], FORK_WAIT_S_MAX)
    yield


guard_forks(ForkStage.STARTS, _no_start_under_way)
