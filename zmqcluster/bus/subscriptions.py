"""Subscriptions of a Bus: each is a block, during which its reader takes messages from a backlog and decodes them."""

from __future__ import annotations

import asyncio
import inspect
import logging
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from copy import copy
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Self, TypeVar

from zmqcluster.bus.awaits import MustAwait, mark_async, refuse_await, require_await
from zmqcluster.bus.backlog import Backlog
from zmqcluster.bus.checks import check_flag, check_on_lagged, checked_filter, checked_name, checked_timeout
from zmqcluster.bus.lifetime import Lifetime
from zmqcluster.bus.message import Message
from zmqcluster.bus.placement import OWN_NODES
from zmqcluster.bus.session import Session
from zmqcluster.bus.values import decoder_for
from zmqcluster.bus.waiting import TaskWaiter, ThreadWaiter, Turns
from zmqcluster.errors import ConfigError, DecodeError, UsageError
from zmqcluster.runtime.subscribers import Lagged

__all__ = ["AsyncSubscription", "OnLagged", "Subscription"]

T = TypeVar("T")
OnLagged = Callable[[Lagged], object]

log = logging.getLogger("zmqcluster.bus")


class BaseSubscription(Generic[T]):
    """What does not depend on how the reader waits."""

    _PREFIX: ClassVar[str]  # of ``with`` and ``for``

    def __init__(
        self,
        lifetime: Lifetime,
        topic: str,
        kind: Any,
        latest: bool,
        queue: str | None,
        on_lagged: OnLagged | None,
        backlog_max: int,
    ) -> None:
        self._topic, is_pattern = checked_filter(topic)
        check_flag(latest, "latest")
        if queue is not None:
            queue = checked_name(queue, "the name of a queue")
        if latest and queue is not None:
            raise ConfigError(
                "latest=True skips messages, and a queue gives each one to a member: write either "
                f"bus.subscribe({self._topic!r}, latest=True) or bus.subscribe({self._topic!r}, queue={queue!r})"
            )
        if type(backlog_max) is not int or not 1 <= backlog_max < 2**32:
            raise ConfigError(f"backlog_max is a number of messages, at least 1, not {backlog_max!r:.100}")
        check_on_lagged(on_lagged)
        if inspect.isroutine(kind):
            raise ConfigError(f"subscribe takes a type, not a callback: {self._usage()}")
        self._lifetime = lifetime
        self._decode = decoder_for(kind)
        self._is_latest = latest
        self._on_lagged = on_lagged
        self._new_backlog = partial(
            Backlog, lifetime.scope, self._topic, is_pattern=is_pattern, latest=latest, queue=queue,
            backlog_max=backlog_max,
        )  # fmt: skip
        self._block: tuple[Session, Backlog] | None = None
        self._has_ended = False

    def _usage(self) -> str:
        block = f"{self._PREFIX}with bus.subscribe({self._topic!r}) as messages:"
        return f"write `{block}`, and in that block `{self._PREFIX}for message in messages:`"

    def _check_unused(self) -> None:
        if self._block is not None:
            raise UsageError(f"this subscription is open already. For another one, {self._usage()}")

    def _subscribe(self, session: Session) -> Future[None]:
        backlog = self._new_backlog()
        self._block = session, backlog
        self._has_ended = False
        return session.submit(partial(session.subscribe, backlog))

    def _unsubscribe(self, session: Session, backlog: Backlog) -> Future[None]:
        self._has_ended = True
        self._block = None
        return session.clean_up(partial(session.unsubscribe, backlog))

    def _current_block(self) -> tuple[Session, Backlog]:
        block = self._block
        if block is None:
            raise UsageError(f"a subscription is read inside its block: {self._usage()}")
        if block[0].is_inherited:
            raise UsageError("this subscription belongs to the parent process: subscribe again after the fork")
        return block

    def _decoded(self, item: tuple[str, bytes, str, bool] | Lagged) -> Message[T] | Lagged:
        """A gap is logged here, unless ``on_lagged`` learns all that is known about it."""
        scope = self._lifetime.scope
        if isinstance(item, Lagged):
            if self._on_lagged is None:
                loss = "may have lost messages"
                if item.count > 0:
                    loss = f"lost {item.count} or more messages"
                log.warning("Bus(%r): the subscription to %r has lagged, and %s", scope, self._topic, loss)
            return item
        topic, payload, publisher, is_retained = item
        try:
            return Message(topic, self._decode(payload), publisher, is_retained)
        except DecodeError as error:
            log.warning("Bus(%r): a message to %r from %s is skipped: %s", scope, topic, publisher, error)
            return Lagged("pubsub", scope, self._topic, 1)

    def _timeout(self, timeout_s: float) -> TimeoutError:
        return TimeoutError(f"no message to {self._topic!r} has arrived within {timeout_s} s")

    def _required(self, message: Message[T] | None) -> Message[T]:
        if message is None:
            raise UsageError(f"the subscription to {self._topic!r} has ended, because it or its bus was closed")
        return message

    if not TYPE_CHECKING:  # a type checker reports these mistakes itself. Each subclass overrides its own forms.

        def _refuse(self, *_: object) -> None:
            raise UsageError(f"this is a subscription of zc.{self._PREFIX.strip().title()}Bus: {self._usage()}")

        __enter__ = __exit__ = __aenter__ = __aexit__ = _refuse
        __iter__ = __next__ = __aiter__ = __anext__ = __await__ = _refuse


def _raise_failure(backlog: Backlog) -> None:
    if backlog.error is not None:
        OWN_NODES.end_daemon_thread()
        raise copy(backlog.error)


class Subscription(BaseSubscription[T]):
    """A subscription of a ``Bus``. It is in effect during its ``with`` block, where ``for`` yields its messages.

    The loop ends when the block or the bus is closed, and raises NoConnectionError if the bus has lost its node.
    """

    _PREFIX = ""

    def __enter__(self) -> Self:
        session = self._lifetime.session()
        self._check_unused()
        try:
            session.result(self._subscribe(session))
        except BaseException:
            self._unsubscribe(*self._current_block())
            raise
        return self

    def __exit__(self, *_: object) -> None:
        if self._block is not None:
            session, backlog = self._block
            session.result(self._unsubscribe(session, backlog))

    def __iter__(self) -> Self:
        self._current_block()
        return self

    def __next__(self) -> Message[T]:
        if not self._has_ended:
            message = self._read(inf)
            if message is not None:
                return message
        raise StopIteration

    def get(self, timeout_s: float | None = None) -> Message[T]:
        """Return the next message. Raises TimeoutError after ``timeout_s``, and UsageError once it is closed."""
        refuse_await("messages.get()")
        return self._required(self._read(checked_timeout(timeout_s)))

    def _read(self, timeout_s: float) -> Message[T] | None:
        session, backlog = self._current_block()
        until_s = time.monotonic() + timeout_s
        while True:
            was_closed = backlog.is_closed
            item = backlog.take()
            if item is None and was_closed:
                _raise_failure(backlog)
                return None
            if item is None:
                session.check_may_block()
                waiter = ThreadWaiter()
                try:
                    item = backlog.take(waiter.wake)
                    must_wait = item is None and not backlog.is_closed
                    if must_wait and not waiter.wait(until_s - time.monotonic(), session.periodic_check()):
                        raise self._timeout(timeout_s)
                finally:
                    backlog.forget(waiter.wake)
            if item is None:
                continue
            decoded = self._decoded(item)
            if isinstance(decoded, Message):
                return decoded
            if self._on_lagged is not None:
                self._on_lagged(decoded)
            if timeout_s > 0 and time.monotonic() > until_s:
                raise self._timeout(timeout_s)


class AsyncSubscription(BaseSubscription[T]):
    """``Subscription`` for an ``AsyncBus``, with ``async with`` and ``async for``."""

    _PREFIX = "async "

    async def __aenter__(self) -> Self:
        session = await self._lifetime.async_session()
        self._check_unused()
        self._turns = Turns(asyncio.get_running_loop())
        try:
            await session.outcome(self._subscribe(session))
        except BaseException:
            self._unsubscribe(*self._current_block())
            raise
        return self

    async def __aexit__(self, error_type: object = None, *_: object) -> None:
        if self._block is not None:
            session, backlog = self._block
            ended = self._unsubscribe(session, backlog)
            if error_type is not GeneratorExit:  # a process that is killed cannot wait
                await session.outcome(ended)

    def __aiter__(self) -> Self:
        self._current_block()
        return self

    async def __anext__(self) -> Message[T]:
        if not self._has_ended:
            message = await self._read(inf)
            if message is not None:
                return message
        raise StopAsyncIteration

    @mark_async
    def get(self, timeout_s: float | None = None) -> Coroutine[Any, Any, Message[T]]:
        """As ``Subscription.get``. Cancelling it loses no message."""
        require_await("messages.get()")
        return MustAwait(self._get(checked_timeout(timeout_s)), "messages.get()")

    async def _get(self, timeout_s: float) -> Message[T]:
        return self._required(await self._read(timeout_s))

    async def _read(self, timeout_s: float) -> Message[T] | None:
        session, backlog = self._current_block()
        turns = self._turns
        until_s = turns.now_s() + timeout_s
        while True:
            if turns.is_over():
                await turns.pass_on(catch_up=self._is_latest)
            was_closed = backlog.is_closed
            item = backlog.take()
            if item is None and was_closed:
                _raise_failure(backlog)
                return None
            if item is None:
                waiter = TaskWaiter()
                try:
                    item = backlog.take(waiter.wake)
                    must_wait = item is None and not backlog.is_closed
                    if must_wait and not await waiter.wait(until_s - turns.now_s(), session.periodic_check()):
                        raise self._timeout(timeout_s)
                finally:
                    backlog.forget(waiter.wake)
            if item is None:
                turns.begin()
                continue
            decoded = self._decoded(item)
            if isinstance(decoded, Message):
                return decoded
            await self._report(decoded)
            if timeout_s > 0 and turns.now_s() > until_s:
                raise self._timeout(timeout_s)

    async def _report(self, gap: Lagged) -> None:
        if self._on_lagged is not None:
            result = self._on_lagged(gap)
            if inspect.isawaitable(result):
                await result
