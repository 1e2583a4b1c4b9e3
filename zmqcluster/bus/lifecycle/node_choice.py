"""``NodeChoice``: which node a Bus uses each time that it starts. It takes the first of these that applies:

1. The node of its supervisor, or the simulated node of its caller. A simulation ignores the arguments for a node.
2. The node of the running test, unless the settings of the Bus ask for another cluster.
3. The node that its caller already has, if the Bus has no arguments for a node. A node without a name has no network,
   so it only lends its settings to the next two steps.
4. The node that another Bus with equal arguments has started.
5. A new node. In a test of Django, it meets only the Buses of that run of tests.

All nodes of an OS process share one event loop, so a new node joins the loop of the others. The first node runs on the
caller's loop for an AsyncBus, and for a blocking Bus in a background thread, which ``HOST`` owns. An AsyncBus that
wraps an ASGI application takes the web server's loop, whichever loop calls it first.

An AsyncBus without a block also takes the background thread if it seems to outlive its loops, because it would
otherwise start a node for each loop. Such a *kept* node is a guess, and stops if the program starts a node elsewhere.
So that this ends no handler, an idle kept node is stopped as soon as a Bus needs the caller's loop.
"""

import asyncio
import concurrent.futures
import logging
import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from typing import cast

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.callers import scheduler_in_context, scheduler_of_caller
from zmqcluster.bus.lifecycle.own_node import (
    BusOptions,
    check_options,
    comparable,
    dial_round_s,
    differing_options,
    has_addresses,
    own_node,
    settings_of,
    unreached_addresses,
)
from zmqcluster.bus.portal import OWN_LOOP
from zmqcluster.core import Scheduler, current_scheduler
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.integrations.django.private_names import pid_of_tests, thread_waiting_for
from zmqcluster.network.discovery.end_notes import CRASH
from zmqcluster.network.discovery.local import LocalBuses
from zmqcluster.network.node_identity import NAME_THE_NODE
from zmqcluster.program.client_options import JOIN_S_MAX
from zmqcluster.program.host.futures import settle
from zmqcluster.program.host.lease import Lease
from zmqcluster.program.host.node_host import HOST
from zmqcluster.program.node_arguments import NodeArguments
from zmqcluster.program.running_node import running_node
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.broadcasts.stopping import BusRules
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lazy_nodes import CurrentTest, current_test
from zmqcluster.runtime.lifecycle.shutdown import ShutdownTime
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.node_loop import nodes_on
from zmqcluster.support.forks import ForkStage, guard_forks, precede_other_hooks, reset_in_child
from zmqcluster.support.interrupts import run_to_end
lazy from zmqcluster.stores.memory import MemoryStore

log = logging.getLogger("zmqcluster.bus")


# --- ``SharedNode``: a node that a Bus has started, and that all Buses with equal arguments use. It stops with the
# last.
#
# While it runs it holds a lease: its registration with ``HOST``, which keeps the thread of the nodes alive if it needs
# that, and stops it when the program exits.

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


# --- The choice

OWN_LOOPS_MAX = 2  # a program often has one loop for its setup, and one for its work, which may start further nodes
NO_NETWORK = (
    "AsyncBus({scope!r}) is the child of a supervisor, and therefore uses the node of that supervisor. That node has "
    "no name, so the Bus would reach no other program. {advice}"
)
ONLY_STORE = (
    "AsyncBus(%r) uses the node of its supervisor, which has no name, so only its stored queues reach other "
    "programs. %s"
)
SECOND_NODE = (
    "Bus(%r) starts a second node in this program, because it has the arguments %s. That node does not have the "
    "cluster, the store or the servers of the program's node. To use one node, move those arguments to zc.run, "
    "zc.running or zc.Background"
)
OTHER_SETTINGS = (
    "AsyncBus({scope!r}) is the child of a supervisor, and therefore uses the node {node}, but its arguments {names} "
    "differ from the settings of that node: move them to zc.run"
)


class NodeChoice:
    """The arguments of one Bus for its node. Raises ConfigError."""

    def __init__(self, scope: str, options: BusOptions, *, is_blocking: bool) -> None:
        check_options(options)
        HOST.expect_use()
        self._sends_base64 = False  # what a new node announces
        self._scope = scope
        self._given = NodeArguments(options)
        self._key = comparable(options)
        self._is_blocking = is_blocking
        self._prefers_thread = False
        self._expects_threads = False
        self._server_loop: asyncio.AbstractEventLoop | None = None
        self._receives = False
        self._has_warned_of_second_node = False
        self._loops: deque[asyncio.AbstractEventLoop] = deque(maxlen=OWN_LOOPS_MAX)  # of its nodes without a block

    def announce_base64(self) -> None:
        self._sends_base64 = True

    def prefer_thread(self) -> None:
        self._prefers_thread = True

    def expect_threads(self) -> None:
        self._expects_threads = True

    def use_server_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        """A web server runs this loop for as long as it serves."""
        if not (self._is_blocking or self._prefers_thread):
            self._server_loop = loop

    def expect_receiving(self) -> None:
        self._receives = True

    def leave_kept_node(self, attachment: BusAttachment | None, *, has_block: bool) -> None:
        """Before a block or a handler: stop a kept node of this Bus, if a new start would take the caller's loop."""
        is_kept = attachment is not None and attachment.may_move and HOST.has_thread
        if is_kept and not self._is_blocking and not self._prefers_thread and (has_block or not self._outlives_loop()):
            _stop_idle_kept_nodes()

    def check_supervisor_node(self, scheduler: Scheduler) -> None:
        """Raise ConfigError if this node reaches nobody, or lacks settings of the Bus. Tests ignore both."""
        if scheduler.virtual:
            return
        if _lacks_network(scheduler) and self._given.hosting_test(is_client=True) is None:
            if settings_of(scheduler.owner).get("store") is None:
                raise ConfigError(NO_NETWORK.format(scope=self._scope, advice=NAME_THE_NODE))
            log.warning(ONLY_STORE, self._scope, NAME_THE_NODE)
        if names := differing_options(cast(BusOptions, self._given.options), scheduler.owner):
            raise ConfigError(OTHER_SETTINGS.format(scope=self._scope, node=scheduler.node, names=_as_arguments(names)))

    def assign_node(
        self, attachment: BusAttachment, required: Scheduler | None, *, has_block: bool, will_block: bool
    ) -> None:
        """Give a starting Bus its node, and begin to open it there. ``has_block`` says that ``with`` has started it.

        Args:
            required: the node of its supervisor, or the simulated node of its caller.
        Raises:
            UsageError: the caller ``will_block`` for the start, and would thereby stop the node's loop.
        """
        test = self._given.hosting_test(is_client=True)
        if test is not None:
            self._assign_test_node(attachment, test, has_block)
            return
        options = cast(BusOptions, self._given.options)
        key = self._key
        has_arguments = any(each is not None for each in options.values())
        is_simulated = getattr(asyncio._get_running_loop(), "is_virtual", False)
        scheduler = required
        if scheduler is None and (is_simulated or not (has_arguments or current_test())):
            scheduler = scheduler_of_caller()
            if scheduler is not None and _lacks_network(scheduler):
                options = settings_of(scheduler.owner)
                key = comparable(options)
                scheduler = None
        if scheduler is None:
            self._assign_shared_node(attachment, options, key, has_block, will_block)
            self._warn_of_second_node()
            return
        if will_block:
            _check_may_block_for(scheduler.loop)
        with HOST.lock:
            for each in SHARED_NODES:
                if each.node is scheduler.owner and not each.is_stopping:  # the caller is a served function
                    run_to_end(each.add, attachment)
                    return
        run_to_end(attachment.open_on, scheduler)

    def _warn_of_second_node(self) -> None:
        names = [name for name, value in self._given.options.items() if value is not None]
        if not names or self._has_warned_of_second_node or current_test() is not None:
            return
        loop = asyncio._get_running_loop()
        if (scheduler := scheduler_in_context()) is not None:
            loop = scheduler.loop
        if loop is not None and any(not (each.is_of_bus or each.is_client()) for each in nodes_on(loop)):
            self._has_warned_of_second_node = True
            log.warning(SECOND_NODE, self._scope, _as_arguments(names))

    def _assign_shared_node(
        self, attachment: BusAttachment, options: BusOptions, key: object, has_block: bool, will_block: bool
    ) -> None:
        """Join the node of a Bus with equal arguments, or start one."""
        self._given.check_store()
        if self._given.lacks_test_cluster():
            key = ("test", comparable(options))
            options = _in_cluster_of_tests(options)
        outlives_loop = not self._is_blocking and not has_block and self._outlives_loop()
        needs_thread = self._is_blocking or outlives_loop or (self._prefers_thread and HOST.can_keep_thread())
        if not needs_thread and HOST.gives_way():
            _stop_idle_kept_nodes()
        joins_kept_thread = not needs_thread and HOST.gives_way()
        if outlives_loop or joins_kept_thread:
            attachment.allow_move(_thread_of_caller())
        if self._choose_loop(needs_thread) is None:
            HOST.prepare_thread()
        with HOST.lock:
            loop = self._choose_loop(needs_thread)
            if loop is not None and not has_block:
                self._loops.append(loop)
            if will_block:
                _check_may_block_for(loop)
            on_loop = [each for each in SHARED_NODES if each.loop_of_program is loop]
            equal = [each for each in on_loop if each.key == key or each.options == options]
            if equal and not equal[-1].is_stopping:
                run_to_end(equal[-1].add, attachment)
            else:
                shared = SharedNode(options, key, attachment.shutdown_s, loop, sends_base64=self._sends_base64)
                run_to_end(shared.start, attachment, equal)

    def _choose_loop(self, needs_thread: bool) -> asyncio.AbstractEventLoop | None:
        """Return the loop of the program on which a new node runs; None for the background thread."""
        loop = HOST.loop_of_program()
        if loop is not None or needs_thread or HOST.has_thread:
            return loop
        if self._server_loop is not None and self._server_loop.is_running():
            return self._server_loop
        return asyncio.get_running_loop()

    def _outlives_loop(self) -> bool:
        """Return whether its callers seem to have an event loop for each call."""
        has_outlived = sum(loop.is_closed() for loop in tuple(self._loops)) == OWN_LOOPS_MAX
        sync_caller = thread_waiting_for(asyncio.get_running_loop())
        if sync_caller is None:
            is_in_thread = self._expects_threads and threading.current_thread() is not threading.main_thread()
            outlives = (has_outlived or is_in_thread) and not self._receives
        else:  # the calls of several threads overlap, so none of them may take the node with it
            outlives = has_outlived or self._prefers_thread or sync_caller is not threading.main_thread()
        return outlives and HOST.can_keep_thread()

    def _assign_test_node(self, attachment: BusAttachment, test: CurrentTest, has_block: bool) -> None:
        """Use the test's node. A Bus that no ``with`` block will close is closed at the end of the test."""
        scheduler = scheduler_in_context()
        if scheduler is None or self._is_blocking or not test.is_on_loop():
            loop = test.loop_with(NodeChoice, partial(test.client, ()))  # from now on, a blocking wait runs the loop
            scheduler = scheduler or asyncio.run_coroutine_threadsafe(_current_scheduler(), loop).result()
        run_to_end(attachment.open_on, scheduler)

        async def close() -> None:
            attachment.close()
            await attachment.portal.until_done(attachment.closed, attachment.shutdown_s)  # its node may be killed

        if not has_block:
            test.call_at_end(close)


def _as_arguments(names: list[str]) -> str:
    return ", ".join(f"{name}=" for name in names)


def _lacks_network(scheduler: Scheduler) -> bool:
    return BROADCAST_DRIVER not in scheduler.node_local and not scheduler.virtual


def _in_cluster_of_tests(options: BusOptions) -> BusOptions:
    """Return the options of a node that has neither the store of the program, nor a way to its running copies."""
    return {"store": MemoryStore(), **options, "cluster": f"test-{pid_of_tests()}", "topologies": [LocalBuses()]}


def _thread_of_caller() -> threading.Thread:
    """Under ``async_to_sync``, return the thread that waits for the running loop."""
    return thread_waiting_for(asyncio.get_running_loop()) or threading.current_thread()


def _stop_idle_kept_nodes() -> None:
    """Stop the background thread, if it runs only for earlier loops of the caller's thread, and nothing would be lost.

    This blocks the caller's loop, so that none of its tasks can send through a Bus that is closing.
    """
    caller = _thread_of_caller()
    if caller is not threading.current_thread() and caller is not threading.main_thread():
        return  # ``async_to_sync`` in a pool of threads, whose next call would start the thread again
    with HOST.lock:
        kept = [each for node in SHARED_NODES if node.loop_of_program is None for each in node.attachments()]
    if HOST.gives_way() and all(each.kept_for is caller and each.is_idle() for each in kept):
        HOST.stop()


def _check_may_block_for(loop: asyncio.AbstractEventLoop | None) -> None:
    """Raise UsageError if a blocked caller would stop ``loop``, which is None for the background thread."""
    if loop is None:
        is_stopped_by_caller = HOST.has_thread and HOST.is_own_thread()
    else:
        is_stopped_by_caller = loop is asyncio._get_running_loop() or getattr(loop, "is_virtual", False)
    if is_stopped_by_caller:
        raise UsageError(OWN_LOOP)


async def _current_scheduler() -> Scheduler:
    return current_scheduler()
