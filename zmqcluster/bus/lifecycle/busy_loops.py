"""``BusyLoops``: the loops over subscriptions that SIGTERM waits for, so that each finishes its current message.

    SIGTERM ──> every loop is busy ──it asks for a message, or its block or task ends──> no longer busy

A loop that is waiting for a message is woken, and so asks again at once. A loop that has ended with ``break`` stays
busy until the end of its block, because the code after the loop may still work on the message.

A loop is *enclosed* by the loops in whose body it began, also if that was in another task. It is part of their work,
so it gets further messages for as long as one of those loops is busy and has not ended.

Rule: all of this runs in the main thread, and some of it in a signal handler.
"""

import asyncio
import threading
from contextvars import ContextVar
from weakref import ref

from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.consumers import Consumer
from zmqcluster.core import ReadingLoop

BEGUN_LOOPS: ContextVar[tuple[ref[ReadingLoop], ...]] = ContextVar("zmqcluster.begun_loops", default=())


def note_enclosing_loops(iterator: ReadingLoop) -> None:
    """The caller begins this loop."""
    enclosing = tuple(each for each in BEGUN_LOOPS.get() if each() is not None)
    iterator.begin_within(enclosing)
    BEGUN_LOOPS.set((*enclosing, ref(iterator)))


def runs_in_main_thread(consumer: Consumer) -> bool:
    if isinstance(consumer, threading.Thread):
        return consumer is threading.main_thread()
    return not consumer.done() and consumer.get_loop() is asyncio._get_running_loop()


class BusyLoop:
    """A loop in the block of ``owner``. It has ended when its ``iterator`` is freed."""

    def __init__(self, owner: object, backlog: Backlog, iterator: ReadingLoop, consumer: Consumer) -> None:
        self.owner = owner
        self.backlog = backlog
        self.iterator = ref(iterator)
        self.enclosing = iterator.enclosing
        self.consumer = consumer

    def encloses(self, other: BusyLoop) -> bool:
        return self.iterator() is not None and self.iterator in other.enclosing

    def wake(self) -> None:
        """If it waits for a message, have it ask again."""
        self.backlog.wake()
        if isinstance(self.consumer, asyncio.Task) and runs_in_main_thread(self.consumer):
            self.consumer.get_loop().call_soon_threadsafe(self.backlog.wake)  # also ends the sleep of that event loop


class BusyLoops:
    """False when no loop is busy."""

    def __init__(self) -> None:
        self._loops: list[BusyLoop] = []

    def __bool__(self) -> bool:
        return bool(self._loops)

    def add(self, loop: BusyLoop) -> None:
        self._loops.append(loop)

    def on_asking(self, loop: BusyLoop) -> bool:
        """``loop`` asks for a message. Return whether it gets one, because it is enclosed."""
        if any(each.encloses(loop) for each in self._loops):
            return True
        if loop in self._loops:
            loop.backlog.finish()
            self.on_consumer_done(loop.consumer)
        return False

    def on_consumer_done(self, consumer: Consumer) -> None:
        self._keep([each for each in self._loops if each.consumer is not consumer])

    def on_block_ended(self, owner: object) -> None:
        self._keep([each for each in self._loops if each.owner is not owner])

    def clear(self) -> None:
        self._loops = []

    def _keep(self, loops: list[BusyLoop]) -> None:
        self._loops = loops
        for loop in loops:
            if loop.enclosing:
                loop.wake()
