"""The thread of a plain generator: how it reads a subscription, and how it runs in virtual time."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextvars import Context
from functools import partial
from math import inf
from typing import Any, Self

from zmqcluster.bus.handlers.runner import HandlerRunner, result_of_thread
from zmqcluster.core import ThreadReader
from zmqcluster.support.daemon_threads import DaemonThreads, new_queue, perform

CHECK_S = 0.5  # a plain generator that waits for a topic looks this often whether its reader has left
END = object()


class GeneratorThread(threading.local):
    """``abandoned`` is set when nobody wants the step that this thread runs. It is None outside of the steps."""

    abandoned: threading.Event | None = None

    def begin_steps(self) -> threading.Event:
        self.abandoned = threading.Event()
        return self.abandoned

    def end_steps(self) -> None:
        self.abandoned = None


GENERATOR_THREAD = GeneratorThread()


class GeneratorReader:
    """``ThreadReader`` for a plain generator that reads a subscription.

    The next ``yield`` never comes while the generator waits for a quiet topic. So once its stream is abandoned, that
    wait raises GeneratorExit. A wait with a timeout first gets all of its time, because it may be part of a cleanup.
    """

    def __init__(self, reader: ThreadReader) -> None:
        self._reader = reader

    def __iter__(self) -> Self:
        self._reader.block.backlog.on_loop(self)
        return self

    def __next__(self) -> Any:
        return self.read(inf)

    def read(self, timeout_s: float) -> Any:
        if timeout_s < inf:
            try:
                return self._reader.read(timeout_s)
            except TimeoutError:
                _exit_if_abandoned()
                raise
        while True:
            _exit_if_abandoned()
            try:
                return self._reader.read(CHECK_S)
            except TimeoutError as error:
                if error.args != self._reader.block.timeout(CHECK_S).args:  # ``on_lagged`` has raised it
                    raise


def _exit_if_abandoned() -> None:
    """Only once, so that the generator's ``finally`` may read again."""
    abandoned = GENERATOR_THREAD.abandoned
    if abandoned is not None and abandoned.is_set():
        GENERATOR_THREAD.abandoned = None
        raise GeneratorExit


class VirtualSteps:
    """The thread of one stream, whose plain generator a task of the test kit uses like an async one.

    The virtual clock must stand still during a quick step, and go on while the generator waits for its reader. So the
    task asks for each step, and waits for it.

    Attributes:
        error: a StopAsyncIteration that the generator has raised, which the task takes for the end of the items.
    """

    def __init__(self, runner: HandlerRunner, context: Context) -> None:
        self.error: StopAsyncIteration | None = None
        self._generator: Iterator[Any] = iter(())
        self._work = new_queue()
        thread = DaemonThreads(1, "zmqcluster-stream")  # an idle one of the pool would slow the test's clock down
        thread.start(partial(runner.call_in_thread, context, self._run))
        thread.shutdown()

    def _run(self) -> None:
        while (work := self._work.get()) is not None:
            work()

    def submit[T](self, function: Callable[..., T], *arguments: object) -> Future[T]:
        future: Future[T] = Future()
        self._work.put(partial(perform, future, partial(function, *arguments)))
        return future

    def end(self) -> None:
        """Let the thread end after its work."""
        self._work.put(None)

    def over(self, generator: Iterator[Any]) -> Self:
        """Return the async iterator of ``generator``."""
        self._generator = generator
        return self

    async def __anext__(self) -> Any:
        await asyncio.sleep(0)  # the item before it leaves, because the clock cannot tell whether this step is slow
        try:
            item = await result_of_thread(self.submit(next, self._generator, END))
        except StopAsyncIteration as error:
            self.error = error
            raise
        if item is END:
            raise StopAsyncIteration
        return item
