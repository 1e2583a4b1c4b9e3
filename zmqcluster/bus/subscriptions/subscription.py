"""Subscriptions of a Bus: within a ``with`` block, the reader takes messages from a backlog and decodes them."""

import asyncio
import inspect
import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from concurrent.futures import Future
from functools import partial
from math import inf
from threading import get_ident
from typing import TYPE_CHECKING, Any, ClassVar, Self

from zmqcluster.bus.awaits import MustAwait, refuse_await, require_await
from zmqcluster.bus.checks import checked_timeout
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.lifecycle.signals import (
    cancel_if_terminated,
    exit_if_terminated,
    finish_at_sigterm,
    forget_block,
    is_terminating,
    time_after_sigterm_s,
)
from zmqcluster.bus.message import Message
from zmqcluster.bus.portal import PortalCall
from zmqcluster.bus.services.generator_steps import GENERATOR_THREAD, GeneratorReader
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.consumers import AckState, Consumers, current_consumer
from zmqcluster.bus.subscriptions.plan import SubscriptionBlock, SubscriptionPlan
from zmqcluster.core import Reader, TaskLoop, TaskReader, ThreadLoop, ThreadReader
from zmqcluster.errors import UsageError
from zmqcluster.runtime.lifecycle.shutdown import DRAIN_SHARE
from zmqcluster.support.interrupts import GuardedBlock
from zmqcluster.support.up_channel import LossCause, report_abandoned

log = logging.getLogger("zmqcluster.bus")

UNREAD = "the subscription to %r ends with %d unread messages that were published with wait=True"
TERMINATED = "SIGTERM ends the subscription to %r with %d unread messages. A handler of `on` would finish them first"


def _report_unread(backlog: Backlog) -> None:
    """Unread messages are a loss if their publisher relies on them, or if SIGTERM has ended the loop."""
    if unread_count := backlog.protected_count:
        log.warning(UNREAD, backlog.topic, unread_count)
        report_abandoned()
    elif is_terminating() and not backlog.latest and (unread_count := len(backlog)):
        log.warning(TERMINATED, backlog.topic, unread_count)
        report_abandoned()


def _report_failed_loop(backlog: Backlog, error_type: object) -> None:
    """The program may still exit with 0, as when the loop ran in a thread. A timeout of ``get`` is an ordinary end."""
    has_failed = isinstance(error_type, type) and issubclass(error_type, Exception) and error_type is not TimeoutError
    if has_failed and backlog.readers is not None and backlog.readers.has_had_loop:
        backlog.gaps.report(LossCause.RAISED)


class BaseSubscription[R: Reader]:
    """What does not depend on how the reader waits."""

    _PREFIX: ClassVar[str]  # of ``with`` and ``for``

    def __init__(self, lifetime: Lifetime, plan: SubscriptionPlan) -> None:
        self._lifetime = lifetime
        self._plan = plan
        self._topic = plan.topic
        self._reader: R | None = None
        self._consumers: Consumers | None = None  # of a queue
        self._last_caller: object = None
        self._has_ended = False

    def _usage(self) -> str:
        block = f"{self._PREFIX}with bus.subscribe({self._topic!r}) as messages:"
        return f"write `{block}`, and in that block `{self._PREFIX}for message in messages:`"

    def _check_unused(self) -> None:
        if self._reader is not None:
            raise UsageError(f"this subscription is open already. For another one, {self._usage()}")

    def _prepare(self, attachment: BusAttachment, reader_class: type[R]) -> PortalCall[None]:
        """Make its reader, and return the call that subscribes."""
        plan = self._plan
        backlog = plan.new_backlog()
        backlog.begin_block()
        self._reader = reader_class(SubscriptionBlock(attachment, backlog, plan.on_lagged), plan.decoder, Message)
        self._has_ended = False
        if backlog.queue is not None:
            self._consumers = Consumers()
        subscriptions = attachment.endpoint.subscriptions
        return PortalCall(
            attachment.portal,
            partial(subscriptions.subscribe, backlog, self._consumers),
            undo=lambda _: subscriptions.unsubscribe_nowait(backlog, AckState.HANDLED),
        )

    def _unsubscribe(self, reader: R, error_type: object) -> Future[None]:
        block: SubscriptionBlock = reader.block
        ack_state = AckState.HANDLED
        if self._consumers is not None:
            ack_state = self._consumers.ack_state(current_consumer(), may_fail=error_type is not None)
        else:
            _report_unread(block.backlog)
            _report_failed_loop(block.backlog, error_type)
        reader.end()
        self._has_ended = True
        subscriptions = block.attachment.endpoint.subscriptions
        limit_s = min(block.attachment.shutdown_s, DRAIN_SHARE * time_after_sigterm_s())
        ended = block.portal.clean_up(partial(subscriptions.unsubscribe, block.backlog, ack_state, limit_s))
        self._reader = self._last_caller = None
        return ended

    def _current_reader(self) -> R:
        reader = self._reader
        if reader is None:
            raise UsageError(f"a subscription is read inside its block: {self._usage()}")
        caller = get_ident() if asyncio._get_running_loop() is None else asyncio.current_task()
        if caller != self._last_caller:
            self._last_caller = caller
            reader.block.backlog.readers.add_caller()
        return reader

    def _iterated_reader(self) -> R:
        reader = self._current_reader()
        if self._consumers is not None:
            self._consumers.add_caller()
        return reader

    def _ended(self) -> UsageError:
        return UsageError(f"the subscription to {self._topic!r} has ended, because it or its bus was closed")

    if not TYPE_CHECKING:  # a type checker reports these mistakes itself. Each subclass overrides its own forms.

        def _refuse(self, *_: object) -> None:
            raise UsageError(f"this is a subscription of zc.{self._PREFIX.strip().title()}Bus: {self._usage()}")

        __enter__ = __exit__ = __aenter__ = __aexit__ = _refuse
        __iter__ = __next__ = __aiter__ = __anext__ = __await__ = _refuse


class Subscription[T](GuardedBlock, BaseSubscription[ThreadReader]):
    """A subscription, as returned by ``Bus.subscribe``. It receives messages during its ``with`` block.

    Inside the block, iterate over the subscription or call ``get``. Iteration ends when the block is left or the bus
    closes, and raises ``NoConnectionError`` if the node on which the bus runs has stopped.

    In the main thread, SIGTERM leaves the block when a ``for`` loop has finished its current message. It interrupts
    the work on a message from ``get`` at once, unless that work is in the body of such a loop.
    """

    _PREFIX = ""

    def __enter__(self) -> Self:
        attachment = self._lifetime.attachment()
        self._check_unused()
        try:
            attachment.leave_at_sigterm(self)
            self._prepare(attachment, ThreadReader).result()
        except BaseException:
            self._reader = None
            forget_block(self)
            raise
        return self

    def _begin_exit(self, error_type: object) -> Callable[[], None] | None:
        def wait(reader: ThreadReader, ended: Future[None]) -> None:
            reader.block.portal.result(ended)
            forget_block(self)
            if error_type is None:
                exit_if_terminated()

        reader = self._reader
        return None if reader is None else partial(wait, reader, self._unsubscribe(reader, error_type))

    def _after_exit(self) -> None:
        forget_block(self)

    def _reader_for_caller(self) -> ThreadReader | GeneratorReader:
        reader = self._current_reader()
        return reader if GENERATOR_THREAD.abandoned is None else GeneratorReader(reader)

    def __iter__(self) -> Iterator[Message[T]]:
        reader = self._iterated_reader()
        if GENERATOR_THREAD.abandoned is not None:
            return iter(GeneratorReader(reader))
        loop = iter(ThreadLoop(reader))
        finish_at_sigterm(self, loop, reader.block.backlog)
        return loop

    def __next__(self) -> Message[T]:
        if self._has_ended:
            raise StopIteration
        message: Message[T] = self._reader_for_caller().read(inf)
        return message

    def get(self, timeout_s: float | None = None) -> Message[T]:
        """Wait for the next message, and return it.

        Args:
            timeout_s: Maximum time to wait, in seconds. The default, None, means no limit.
        Raises:
            TimeoutError: No message arrived in time. The subscription remains usable.
            UsageError: The call is outside the subscription's block, or the bus is closed.
        """
        refuse_await("messages.get()")
        try:
            message: Message[T] = self._reader_for_caller().read(checked_timeout(timeout_s))
        except StopIteration:
            raise self._ended() from None
        return message


class AsyncSubscription[T](BaseSubscription[TaskReader]):
    """A subscription, as returned by ``AsyncBus.subscribe``. It receives messages during its ``async with`` block.

    Inside the block, use ``async for`` or await ``get``. Iteration ends when the block is left or the bus closes, and
    raises ``NoConnectionError`` if the node on which the bus runs has stopped.

    In the main thread, SIGTERM cancels the task of the block when all ``async for`` loops over subscriptions have
    finished their current messages.
    """

    _PREFIX = "async "

    async def __aenter__(self) -> Self:
        attachment = await self._lifetime.attachment_to_receive()
        self._check_unused()
        try:
            attachment.leave_at_sigterm(self, asyncio.current_task())
            await self._prepare(attachment, TaskReader).outcome()
        except BaseException:
            self._reader = None
            forget_block(self)
            raise
        return self

    async def __aexit__(self, error_type: object = None, *_: object) -> None:
        reader = self._reader
        if reader is None:
            return
        try:
            ended = self._unsubscribe(reader, error_type)
            if error_type is not GeneratorExit:  # a process that is killed cannot wait
                await reader.block.portal.outcome(ended)
        finally:
            forget_block(self)
        if error_type is None:
            await cancel_if_terminated()

    def __aiter__(self) -> AsyncIterator[Message[T]]:
        reader = self._iterated_reader()
        loop = aiter(TaskLoop(reader))
        finish_at_sigterm(self, loop, reader.block.backlog)
        return loop

    async def __anext__(self) -> Message[T]:
        if self._has_ended:
            raise StopAsyncIteration
        message: Message[T] = await self._current_reader().read(inf)
        return message

    @inspect.markcoroutinefunction
    def get(self, timeout_s: float | None = None) -> Coroutine[Any, Any, Message[T]]:
        """Wait for the next message, and return it. Cancelling the wait does not lose a message.

        Args:
            timeout_s: Maximum time to wait, in seconds. The default, None, means no limit.
        Raises:
            TimeoutError: No message arrived in time. The subscription remains usable.
            UsageError: The call is outside the subscription's block, or the bus is closed.
        """
        require_await("messages.get()")
        if self._reader is not None:  # the caller is the reader, even if another task runs the coroutine
            self._current_reader()
        return MustAwait(self._get(checked_timeout(timeout_s)), "messages.get()")

    async def _get(self, timeout_s: float) -> Message[T]:
        try:
            message: Message[T] = await (self._reader or self._current_reader()).read(timeout_s)
        except StopAsyncIteration:
            raise self._ended() from None
        return message
