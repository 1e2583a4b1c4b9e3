"""``KeptHandler``: the subscription that a server's ``init`` has made with ``on``, which its next instance continues.

    reads ──its server exits──> paused ──the next instance on this node registers it──> reads
                                  ├──> the server moves, or no instance comes: released, with its positions
                                  └──> the server was stopped for good: released

A paused handler is a subscription that is not read, so it has the same bounds, and its publishers wait as usual. The
positions of a released one let a later instance ask for a replay: see runtime/broadcasts/handovers.py. A queue group
has no replay, so its only consumer stays until the next instance has joined, and hands its messages over.

A kept message may need a retained value of any handler of its server. So the handlers of a later instance start in
steps, and each step waits for the previous one of all of them:

    1. each handles its *prelude*, and ``init`` returns: see bus/subscriptions/topic_receiver.py
    2. those with a newer retained value among their kept messages handle all of these messages
    3. the others handle their kept messages
"""

import asyncio
import logging
from collections.abc import Callable, Hashable
from enum import IntEnum, auto
from typing import Any, Self

from zmqcluster.bus.handlers.binding import HandlerBinding
from zmqcluster.bus.handlers.handler import Handlers
from zmqcluster.bus.handlers.message_handler import UNREAD, MessageHandler
from zmqcluster.bus.handlers.ownership import MOVES, registrations_of
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.reruns import Origin
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.consumers import AckState
from zmqcluster.bus.subscriptions.open_subscriptions import start_on_node
from zmqcluster.bus.subscriptions.plan import SubscriptionPlan
from zmqcluster.bus.subscriptions.topic_receiver import Prelude
from zmqcluster.core import Delivery, Gap, current_scheduler, is_in_terminate
from zmqcluster.core import self as current_pid
from zmqcluster.exits import Shutdown, is_expected
from zmqcluster.network.protocol.restart_policy import PERMANENT, TEMPORARY
from zmqcluster.otp.server.init_origin import is_init_running
from zmqcluster.otp.supervision.lineage import Lineage
from zmqcluster.runtime.broadcasts.handovers import ReadProgress
from zmqcluster.runtime.broadcasts.interest import CONFIRMATION_S_MAX
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import exit, spawn
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.bus")

KEEP_S = 60.0  # for the next instance
BRIEF_KEEP_S = 1.0  # in a shutdown, or if other consumers can take its messages
LAST_CALL_S = 5.0  # for which the next instance waits for a function of the previous one
SUCCESSOR_S = 10.0  # for which the only consumer of a queue group waits for the next instance on another node
SUCCESSOR_SHARE = 0.75  # of the time that its Bus has for closing
FUNCTION_S = 5.0  # for a step that involves a function, which ``init`` or another handler may be waiting for

NO_INSTANCE = "%s is released with %d unread publications, because no new instance of its server has registered it"
OVERDUE = "%s is cut off during a message, because its server has exited, and the next instance is waiting"

NO_PRELUDE = Prelude([], has_newer_values=False)

PAUSED: NodeKey[dict[Hashable, dict[KeptHandler, None]]] = NodeKey("bus.paused_handlers")


class StartStage(IntEnum):
    """How far a handler is in the start of its server's instance."""

    FETCHING_PRELUDE = auto()
    READING_PRELUDE = auto()
    CATCHING_UP = auto()  # with the newer retained values
    HAS_VALUES = auto()


async def start_kept_handler(
    attachment: BusAttachment,
    plan: SubscriptionPlan,
    function: Callable[..., Any],
    loop: asyncio.AbstractEventLoop | None,
    binding: HandlerBinding,
    origin: Origin | None,
) -> KeptHandler:
    """Continue the subscription of the server's previous instance, or else start one."""
    assert binding.server is not None
    assert binding.lineage is not None
    handlers = attachment.endpoint.start_handlers(Handlers, attachment.outbox.flush)
    subject = (binding.lineage.path, attachment.scope, binding.name, tuple(map(tuple, plan.filters)), plan.queue)
    equals = [each for each in registrations_of(binding.server) if getattr(each, "subject", None) == subject]
    slot = (subject, len(equals), plan.backlog_options, attachment, loop)
    for paused in current_scheduler().node_local.setdefault(PAUSED, {}).get(slot, ()):
        if paused.may_continue_below(binding.lineage):
            paused.continue_with(plan, function, binding)
            return paused
    handler = KeptHandler(attachment, plan, function, loop, binding, slot)
    await handlers.start(handler, origin)
    return handler


class KeptHandler(MessageHandler):
    """``slot`` is equal for the handlers that may continue it. Its first two items name it on all nodes."""

    def __init__(
        self,
        attachment: BusAttachment,
        plan: SubscriptionPlan,
        function: Callable[..., Any],
        loop: asyncio.AbstractEventLoop | None,
        binding: HandlerBinding,
        slot: tuple[Hashable, ...],
    ) -> None:
        super().__init__(attachment, plan, function, loop, binding)
        assert binding.lineage is not None
        self.subject = slot[0]
        self._slot = slot
        self._key = repr(slot[:2])
        self._lineage = binding.lineage
        self._process = binding.process
        self._handovers = attachment.endpoint.topics.addressing.handovers
        self._paused = self._scheduler.node_local.setdefault(PAUSED, {})
        self._earlier = ReadProgress({}, self._scheduler.loop.time() - plan.past_s, has_gap=False)  # on other nodes
        self._has_begun = False
        self._paused_s: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._has_later_instance = binding.lineage.may_move  # which gets the positions
        self._is_abandoned = False  # no instance has come
        self._is_restarted_with_sibling = False
        self._restart_type: str | None = None  # at its pause
        self._call_timer: asyncio.TimerHandle | None = None  # for the last call of the previous instance
        self._next: tuple[SubscriptionPlan, Callable[..., Any], HandlerBinding] | None = None
        self._put_count_at_pause = 0
        self._put_count_at_crash = 0  # at the pause of the previous crash by a message
        self._is_reading = False
        self._is_own_method = binding.identity is not None
        self._stage = StartStage.HAS_VALUES
        self._starting: asyncio.Task[None] | None = None  # the steps of a later instance
        self._leaving: asyncio.Task[None] | None = None
        self._of_instance: list[Callable[[Any], object]] = []

    async def begin(self) -> None:
        """It reads nothing before it is in effect, so a server that is stopped meanwhile takes no message with it."""
        self._count_failures()
        earlier_key = self._handovers.earlier_key(self._key, may_move=self.may_move)
        earlier = await self._handovers.progress_of(earlier_key or self._key, waits=self._plan.queue is None)
        changed_keys = self._handovers.changed_keys(self._key) if earlier_key is None and self.may_move else []
        prelude = None if earlier_key is None or self._plan.queue is None else NO_PRELUDE
        if earlier is not None and earlier.positions is not None and self._plan.queue is None:
            self._earlier = earlier
            self._backlog.resume(earlier.positions, self._scheduler.loop.time() - earlier.began_s)
            prelude = await self._fetch_prelude(is_patient=False)  # a late value arrives with the subscription
            self._skip_values_in(prelude)
        await self._subscriptions.subscribe(self._backlog)
        if self._is_last_call:  # its Bus has stopped it meanwhile
            self._subscriptions.unsubscribe_nowait(self._backlog, AckState.HANDLED)
            return
        if earlier is not None:
            absent = [each for each in earlier.positions or () if not self._subscriptions.is_connected(each)]
            if earlier.has_gap or absent:
                self._report_gap(Gap(0, "lost", absent[0] if len(absent) == 1 and not earlier.has_gap else None))
        elif changed_keys:
            self._report_gap(Gap(0, "lost", None))
            self._handovers.drop(changed_keys)
        self._has_begun = True
        self._on_stopped.append(self._on_released)
        self._handovers.forget(self._key)
        if self.may_move:
            self._handovers.hold(self._key, self._on_successor)
        if self._has_starting_sibling() or (prelude is not None and self._may_have_prelude()):
            self._stage = StartStage.FETCHING_PRELUDE
            self._starting = start_on_node(self._start_in_steps(prelude or NO_PRELUDE))
        else:
            self._start_reading(self._backlog)

    def _skip_values_in(self, prelude: Prelude) -> None:
        """Before its subscription: a backlog refuses a retained value that it has had."""
        for item in prelude.items:
            if isinstance(item, Delivery):
                self._backlog.remember()
                self._backlog.put(item)
                self._backlog.take_all()

    async def until_values_delivered(self) -> None:
        """Wait until the retained values have arrived, and a function has handled them. ``on`` returns after this.

        The waits are brief, because a publisher may be blocked, and the function may need the end of ``init``.
        """
        receiver = self._subscriptions.topic_receiver_of(self._backlog)
        if receiver is None or not self._subscriptions.has_retained_values():
            return
        if self._starting is None and self._next is None:
            await receiver.until_answered()
            if receiver.value_numbers and not self._is_own_method:
                await wait_until(self.backlog_check(), CONFIRMATION_S_MAX)
            return
        await wait_until(lambda: self._stage > StartStage.FETCHING_PRELUDE, CONFIRMATION_S_MAX)
        if not self._is_own_method:
            await wait_until(lambda: self._stage > StartStage.READING_PRELUDE, CONFIRMATION_S_MAX)

    def _start_reading(self, backlog: Backlog) -> None:
        self._is_reading = True
        super()._start_reading(backlog)

    def call_when_stopped(self, callback: Callable[[Self], object]) -> None:
        """What one instance has asked for is also called when the next one continues."""
        (self._of_instance if self._has_begun else self._on_stopped).append(callback)

    def _end_instance(self) -> None:
        while self._of_instance:
            self._of_instance.pop()(self)

    def _report_gap(self, gap: Gap) -> None:
        self._backlog.gaps.add(gap, self._callback.clock())
        self._backlog.put_gap_first(gap)

    # --- between two instances

    def pause(self) -> bool:
        if self._is_last_call:
            return False
        if self._paused_s is None:
            self._paused_s = self._scheduler.loop.time()
            self._is_restarted_with_sibling = self._lineage.expects_restart
            assert self.server is not None
            self._restart_type = self._lineage.restart_type_of(self.server)
            self._put_count_at_pause = self._backlog.put_count
            self.instance_number += 1
            self._next = None
            self._interrupt_reading()
            self._paused.setdefault(self._slot, {})[self] = None
            self._release_after(BRIEF_KEEP_S if self.is_ending or self.shares_work() else KEEP_S)
            assert self._process is not None
            self._process.add_done_callback(self._on_server_exit, context=self._scheduler.context.copy())
        return True

    def _interrupt_reading(self) -> None:
        self._end_reader()
        self._stage = StartStage.HAS_VALUES
        if self._starting is not None:
            self._starting.cancel()
            self._starting = None

    def _unpause(self) -> None:
        if self._paused_s is not None:
            assert self._timer is not None
            self._timer.cancel()
            self._timer = self._paused_s = None
            del self._paused[self._slot][self]
            if not self._paused[self._slot]:
                del self._paused[self._slot]

    def may_continue_below(self, lineage: Lineage) -> bool:
        """Two supervisors without names may have equal children."""
        parent = self._lineage.parent
        is_same_server = parent is None or parent == lineage.parent or not self._scheduler.is_alive(parent)
        return is_same_server and not self._is_last_call and self._leaving is None

    def continue_with(self, plan: SubscriptionPlan, function: Callable[..., Any], binding: HandlerBinding) -> None:
        assert binding.lineage is not None
        self._unpause()
        self._end_instance()
        self.server = binding.server
        self._lineage = binding.lineage
        self._process = binding.process
        self._next = (plan, function, binding)
        self._is_own_method = binding.identity is not None
        if self._may_have_prelude() or self._has_starting_sibling():
            self._stage = StartStage.FETCHING_PRELUDE
        if not self._is_reading:
            self._begin_instance()
        elif not self._is_own_method and self._call_timer is None:  # a method of ``self`` ends with its server
            context = self._scheduler.context.copy()
            self._call_timer = self._scheduler.loop.call_later(LAST_CALL_S, self._on_call_overdue, context=context)

    def _on_call_overdue(self) -> None:
        """The function may wait for something that has ended with its instance, such as the reader of a queue."""
        if not (self._is_last_call or self._attachment.has_ended or self._callback.running is None):
            log.warning(OVERDUE, self.name_with_line())
            self.on_interrupted()
            self._abandon_call()

    def _begin_instance(self) -> None:
        """The reader of the previous instance has ended, and has put back a message that it could not deliver."""
        assert self._next is not None
        self._use(*self._next)
        self._next = None
        if self._stage is StartStage.FETCHING_PRELUDE:
            self._starting = start_on_node(self._start_in_steps(None))
        else:
            self._start_reading(self._backlog)

    def _on_reading_ended(self) -> None:
        assert self._reading is not None
        has_failed = self._reading.cancelled() or self._reading.exception() is not None
        self._is_reading = False
        if self._call_timer is not None:
            self._call_timer.cancel()
            self._call_timer = None
        if self._is_last_call or has_failed or self._attachment.has_ended:
            self.stop_calling()
            super()._on_reading_ended()
        elif self._next is not None:
            self._begin_instance()
        elif self._paused_s is None and self._read_backlog is self._backlog:
            super()._on_reading_ended()

    def was_waiting_at_last_crash(self) -> bool:
        backlog = self._backlog
        was_waiting = self._read_backlog is backlog and backlog.put_count - len(backlog) <= self._put_count_at_crash
        self._put_count_at_crash = self._put_count_at_pause
        return was_waiting

    def on_interrupted(self) -> None:
        if self._read_backlog is self._backlog:  # the next instance gets the prelude again
            self._report_gap(Gap(1, "lost"))

    # --- the steps of a later instance

    async def _start_in_steps(self, prelude: Prelude | None) -> None:
        """``prelude`` is None if that has yet to be fetched."""
        prelude = prelude or await self._fetch_prelude(is_patient=True)
        if prelude.items and not self._is_last_call:
            await self._read_prelude(prelude)
        self._stage = StartStage.CATCHING_UP if prelude.has_newer_values else StartStage.HAS_VALUES
        await self._wait_for_siblings(self._stage)
        if not (self._is_last_call or self._attachment.has_ended):
            self._start_reading(self._backlog)
        if prelude.has_newer_values and (receiver := self._subscriptions.topic_receiver_of(self._backlog)):
            await receiver.until_replayed()
            await wait_until(super().backlog_check(), None)
        self._stage = StartStage.HAS_VALUES

    def _may_have_prelude(self) -> bool:
        """Return whether this handler, or another one of its Bus, may have a prelude."""
        return self._plan.past_s > 0 or self._subscriptions.has_retained_values()

    async def _fetch_prelude(self, *, is_patient: bool) -> Prelude:
        if self._plan.queue is not None or not self._may_have_prelude():
            return NO_PRELUDE
        receiver = self._subscriptions.topic_receiver_of(self._backlog)
        got = {} if receiver is None else dict(receiver.value_numbers)
        fetcher = self._subscriptions.prelude_receiver(self._plan.new_backlog(), self._positions(), got)
        return await fetcher.fetch(is_patient=is_patient)

    async def _read_prelude(self, prelude: Prelude) -> None:
        backlog = self._plan.new_backlog(self._callback)
        for item in prelude.items:
            backlog.put_item(item)
        backlog.close()
        self._stage = StartStage.READING_PRELUDE
        self._start_reading(backlog)
        await wait_until(lambda: not self._is_reading or self._attachment.has_ended, None)

    async def _wait_for_siblings(self, stage: StartStage) -> None:
        """Wait until ``init`` has returned, and all handlers of the server have reached ``stage``."""

        def is_due(*, counts_functions: bool) -> bool:
            assert self._process is not None
            siblings = [each for each in self._siblings() if counts_functions or each._is_own_method]
            return not is_init_running(self._process) and all(each._stage >= stage for each in siblings)

        if self._is_own_method:  # it would have to wait in the mailbox for these anyway
            await wait_until(lambda: is_due(counts_functions=False), None)
        await wait_until(lambda: is_due(counts_functions=True), FUNCTION_S)

    def _siblings(self) -> list[KeptHandler]:
        assert self.server is not None
        return [each for each in registrations_of(self.server) if isinstance(each, KeptHandler) and each is not self]

    def _has_starting_sibling(self) -> bool:
        return any(each._stage < StartStage.HAS_VALUES for each in self._siblings())

    def _positions(self) -> dict[str, int]:
        """Return the greatest number that any instance has read of each publisher."""
        positions = dict(self._earlier.positions or {})
        for publisher, number in self._backlog.positions.items():
            positions[publisher] = max(number, positions.get(publisher, 0))
        return positions

    # --- its release

    def _on_server_exit(self, process: asyncio.Task[Any]) -> None:
        if process is not self._process or self._paused_s is None or self._attachment.portal.error is not None:
            return
        reason = process.result()
        is_stopped = is_expected(reason) and not self._is_restarted_with_sibling
        is_below_child = len(self._lineage.ancestors) > 1  # so the reason does not tell whether that child moves
        if is_stopped and self.may_move and (reason in MOVES or is_below_child or is_stopping()):
            self._leave()
        elif self._is_final(is_stopped=is_stopped):
            self._has_later_instance = False
            self._release()

    def _is_final(self, *, is_stopped: bool) -> bool:
        """A permanent child may have stopped itself. The next call starts a worker again, whatever its restart type."""
        if self._restart_type == TEMPORARY and not self._lineage.may_move:
            return True
        return self._lineage.parent is None or (is_stopped and self._restart_type != PERMANENT)

    def _leave(self) -> None:
        if not self._awaits_successor():
            self._release()
        elif self._leaving is None:
            self._leaving = start_on_node(self._release_to_successor())

    async def _release_to_successor(self) -> None:
        watcher = spawn(self._lineage.until_successors_exit)

        def is_over() -> bool:
            return self._is_last_call or not (self._awaits_successor() and self._scheduler.is_alive(watcher))

        await wait_until(is_over, SUCCESSOR_S)
        exit(watcher, Shutdown())
        self._release()

    def _awaits_successor(self) -> bool:
        is_only_consumer = self._plan.queue is not None and not self.shares_work()
        return is_only_consumer and self._stopping is None and self._may_have_successor()

    def _may_have_successor(self) -> bool:
        return any(map(self._subscriptions.is_connected, self._lineage.successors))

    def _on_successor(self) -> None:
        if self._paused_s is not None:
            self._release()

    def _release_after(self, delay_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        scheduler = self._scheduler
        self._timer = scheduler.loop.call_later(delay_s, self._on_no_instance, context=scheduler.context.copy())

    def _on_no_instance(self) -> None:
        if self._leaving is None:
            self._is_abandoned = not self.is_ending and not self.shares_work()
            self._has_later_instance |= self._is_abandoned
            self._release()

    def _release(self) -> None:
        if self._attachment.portal.error is None:
            super().abandon()

    def _on_released(self, _: object) -> None:
        self._interrupt_reading()
        self._unpause()
        self._end_instance()
        unread = self._backlog.take_all()  # a queue group has handed its messages over, or has logged their loss
        has_progress = self._has_later_instance and not self.shares_work()
        self._handovers.end(self._key, self._progress(unread) if has_progress else None)
        unread_count = sum(isinstance(each, Delivery) for each in unread)
        if self._is_abandoned:
            self._log_unread(NO_INSTANCE, unread_count)
        elif unread_count and not self._is_cut_off and not (has_progress and self._may_have_successor()):
            self._log_unread(UNREAD, unread_count)

    def _progress(self, unread: list[Delivery | Gap]) -> ReadProgress:
        if self._plan.queue is not None:
            return ReadProgress(None, 0.0, has_gap=True)
        positions = self._positions()
        for item in unread:
            if isinstance(item, Delivery) and item.is_retained:  # it belongs to the next prelude
                positions[item.publisher] = max(item.number, positions.get(item.publisher, 0))
        positions = {node: number for node, number in positions.items() if self._subscriptions.is_present(node)}
        has_gap = False
        for item in unread:
            if isinstance(item, Gap) or not item.number:  # a PubSub replays nothing
                has_gap = True
            elif not item.is_retained:
                positions[item.publisher] = min(item.number - 1, positions.get(item.publisher, item.number))
        return ReadProgress(positions, self._earlier.began_s, has_gap)

    # --- stopping

    def ends_with_caller(self) -> bool:
        return self.is_caller_target() and current_pid() == self.server and is_in_terminate()

    async def stop(self) -> None:
        self._has_later_instance = False
        await super().stop()

    def abandon(self) -> None:
        """A server that is stopped in its ``init`` leaves the messages to the next instance."""
        if self._paused_s is None or self._is_last_call:
            super().abandon()

    def start_stopping(self, limit_s: float | None = None) -> asyncio.Task[None]:
        if self._paused_s is not None and self._stopping is None:
            self._release_after(BRIEF_KEEP_S)
        return super().start_stopping(limit_s)

    async def refuse_other_nodes(self, limit_s: float) -> None:
        if self._paused_s is not None and self._attachment.is_closing and is_stopping():
            self._leave()  # also if its server has crashed instead of stopping
        if self._leaving is not None:
            await asyncio.wait([self._leaving], timeout=SUCCESSOR_SHARE * limit_s)
        if self._paused_s is not None and self._attachment.is_closing:  # no instance can register any more
            self._release()
        await super().refuse_other_nodes(limit_s)

    async def drain_for_server(self, limit_s: float) -> None:
        if self._awaits_successor():
            until_s = self._scheduler.loop.time() + limit_s
            await wait_until(self.backlog_check(), limit_s)
            self.pause()
            await wait_until(lambda: not self._is_reading, until_s - self._scheduler.loop.time())
            return
        if self._paused_s is not None:
            self._release()
        await super().drain_for_server(limit_s)

    def backlog_check(self) -> Callable[[], bool]:
        has_handled = super().backlog_check()

        def has_no_instance() -> bool:
            return self._paused_s is not None and self._scheduler.loop.time() > self._paused_s + BRIEF_KEEP_S

        return lambda: has_handled() or (not self._is_reading and (has_no_instance() or self._is_empty()))

    def _is_empty(self) -> bool:
        return not len(self._backlog) and self._stage is not StartStage.FETCHING_PRELUDE

    def _has_ended(self) -> bool:
        is_finished = self._is_last_call or (self._backlog.is_closed and self._is_empty())
        return is_finished and super()._has_ended()
