"""The function of a service: decodes the arguments, runs it in a thread or on a loop, and encodes the result.

Invariant: whatever one of these steps raises, also ``SystemExit`` or ``CancelledError``, becomes a ``RemoteError``.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import logging
from collections.abc import Awaitable, Callable
from contextvars import Context, ContextVar
from functools import partial
from types import CoroutineType
from typing import Any

from zmqcluster.bus.values import decoder_for, encode_value
from zmqcluster.core import THREAD_POOL, current_scheduler
from zmqcluster.daemon_threads import DaemonThreads
from zmqcluster.errors import DecodeError, RemoteError
from zmqcluster.native.annotations import named_by, scope_of, signature
from zmqcluster.runtime.remote.remote_errors import remote_error
from zmqcluster.values.hint import Hint

__all__ = ["OUTCOMES", "RUNNING_FUNCTION", "Outcome", "ServiceFunction"]

log = logging.getLogger("zmqcluster.bus")

QUICK_S = 0.25  # in virtual time, a thread that ends within this real time takes no time, so runs are repeatable
STEP_S = 0.002  # after that, virtual time follows real time in these steps

RUNNING_FUNCTION: ContextVar[ServiceFunction | None] = ContextVar("zmqcluster.service", default=None)

Decoder = Callable[[bytes], Any]
Outcome = bytes | RemoteError
OUTCOMES = (bytes, RemoteError)


class ServiceFunction:
    """``function`` as the service ``name``. If it is async it runs on ``loop``, by default on the node's."""

    def __init__(
        self, name: str, function: Callable[..., Any], concurrency: int, loop: asyncio.AbstractEventLoop | None
    ) -> None:
        self.name = name
        self.concurrency = concurrency
        self._function = function
        self.is_async = inspect.iscoroutinefunction(function)
        self._scheduler = current_scheduler()
        self._loop = loop or self._scheduler.loop
        self.threads = DaemonThreads(concurrency, "zmqcluster-service")
        self.context = self._scheduler.context.copy()  # each request begins with these variables
        self.context.run(RUNNING_FUNCTION.set, self)
        self._decoders: list[Decoder] = []
        self._decode_further = decoder_for()
        for parameter in _parameters_of(function):
            if parameter.kind is parameter.VAR_POSITIONAL:
                self._decode_further = self._decoder_of(parameter)
            elif parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD):
                self._decoders.append(self._decoder_of(parameter))

    async def run(self, arguments: tuple[bytes, ...], begun: Awaitable[Any] | None) -> Outcome:
        """Return the encoded result, or the error for the caller. ``begun`` is a result of ``call_in_thread``."""
        if self.is_async:
            result = self._call(arguments)
        elif begun is not None:
            result = begun
        else:
            result = await self._call_in_virtual_time(arguments)
        if type(result) is not CoroutineType and isinstance(result, OUTCOMES):
            return result
        if self._loop is self._scheduler.loop:
            return await self._finish(result)
        context = Context()
        context.run(RUNNING_FUNCTION.set, self)
        future = context.run(asyncio.run_coroutine_threadsafe, self._finish(result), self._loop)
        return await asyncio.wrap_future(future)

    def call_in_thread(self, arguments: tuple[bytes, ...]) -> Outcome | Awaitable[Any]:
        """Call a plain function, in one of ``threads``."""
        call = partial(self._call, arguments)
        work: Callable[[], Outcome | Awaitable[Any]] = partial(self.context.copy().run, call)
        pool = self._scheduler.node_local.get(THREAD_POOL)
        if pool is not None:
            work = partial(pool.call_through, work)  # manages Django's connections
        try:
            return work()
        except BaseException as error:
            return self.failure(error)

    def failure(self, error: BaseException) -> RemoteError:
        """Return what the caller gets for ``error``."""
        return remote_error(self._scheduler.node, self.name, error)

    def close(self) -> None:
        """Let the threads end after their work."""
        self.threads.shutdown()

    def _call(self, arguments: tuple[bytes, ...]) -> Outcome | Awaitable[Any]:
        try:
            result = self._function(*self._decoded(arguments))
            if type(result) is CoroutineType or inspect.isawaitable(result):
                return result
            return encode_value(result)
        except BaseException as error:
            return self.failure(error)

    async def _finish(self, result: Awaitable[Any]) -> Outcome:
        try:
            return encode_value(await result)
        except BaseException as error:
            return self.failure(error)

    async def _call_in_virtual_time(self, arguments: tuple[bytes, ...]) -> Outcome | Awaitable[Any]:
        future = self.threads.submit(self.call_in_thread, arguments)
        concurrent.futures.wait([future], QUICK_S)
        while not future.done():
            await asyncio.sleep(STEP_S)
            concurrent.futures.wait([future], STEP_S)
        return future.result()

    def _decoded(self, arguments: tuple[bytes, ...]) -> list[Any]:
        values: list[Any] = []
        for argument in arguments:
            position = len(values)
            decode = self._decode_further
            if position < len(self._decoders):
                decode = self._decoders[position]
            try:
                values.append(decode(argument))
            except DecodeError as error:
                raise DecodeError(error.offset, f"argument {position + 1}: {error.problem}") from None
        return values

    def _decoder_of(self, parameter: inspect.Parameter) -> Decoder:
        if parameter.annotation is parameter.empty:
            return decoder_for()
        scope = scope_of(_defining(self._function), {})
        # One at a time: another annotation may name what is only imported for type checkers.
        undefined = [each for each in named_by(parameter.annotation, scope) if isinstance(each, str)]
        try:
            if undefined:
                raise NameError(f"name {undefined[0]!r} is not defined")
            return decoder_for(Hint(parameter.annotation, scope))
        except Exception as error:
            text = "service %r: %r arrives unchecked, because its annotation cannot be used: %r"
            log.warning(text, self.name, parameter.name, error)
            return decoder_for()


def _parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter]:
    try:
        return list(signature(function).parameters.values())
    except ValueError:  # some built-in functions have no signature
        return []


def _defining(function: Callable[..., Any]) -> Any:
    """Return the function whose module has the names in the annotations."""
    while isinstance(function, partial):
        function = function.func
    return inspect.unwrap(function)
