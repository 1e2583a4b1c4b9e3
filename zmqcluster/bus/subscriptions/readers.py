"""``Readers``: the threads and tasks that may read one subscription of ``subscribe``.

Back-pressure asks two questions. While a subscription has a loop, the subscription holds its publishers without a time
limit. And a cycle of full subscriptions is certain only if every possible reader waits in ``publish``:

    the subscription                 its possible readers
    has loops                        the threads and tasks of those loops
    has none                         those that have read it and still run, or else the owner of its block;
                                     and all that the program has started during the block
"""

import asyncio
import threading
from contextvars import ContextVar
from itertools import count
from weakref import WeakKeyDictionary, WeakSet

from zmqcluster.bus.subscriptions.consumers import Consumer, current_consumer
from zmqcluster.support.system.threads import Thread, is_running

# The id of the task that has last begun a block, and the number of that block. A task inherits it from its creator.
LAST_BLOCK: ContextVar[tuple[int, int]] = ContextVar("zmqcluster.last_block", default=(0, 0))
BLOCK_NUMBERS = count(1)


class Readers:
    """Create it in the thread or task that begins the block.

    Attributes:
        loops: the iterators of the ``for`` loops that have not ended, each with its thread or task.
    """

    def __init__(self) -> None:
        self.loops: WeakKeyDictionary[object, Consumer] = WeakKeyDictionary()
        self.has_had_loop = False
        self._callers: WeakSet[Consumer] = WeakSet()
        self._owner = current_consumer()
        self._number = next(BLOCK_NUMBERS)
        self._earlier_threads: list[threading.Thread] = []
        if isinstance(self._owner, threading.Thread):
            self._earlier_threads = threading.enumerate()
        else:
            LAST_BLOCK.set((id(self._owner), self._number))

    def add_loop(self, loop: object) -> None:
        """The calling thread or task begins a loop, which lasts as long as the object ``loop``."""
        self.loops[loop] = current_consumer()
        self.has_had_loop = True

    def running_owner(self) -> Consumer | None:
        """Return the thread or task that has begun the block, if it still runs."""
        return self._owner if _is_running(self._owner) else None

    def add_caller(self) -> None:
        """The calling thread or task reads the subscription."""
        self._callers.add(current_consumer())

    def possible(self) -> list[Consumer]:
        """In any thread."""
        if looping := list(self.loops.copy().values()):
            return looping
        earlier = [each for each in self._callers.copy() if _is_running(each)] or [self._owner]
        return [*earlier, *self._started_later()]

    def _started_later(self) -> list[Consumer]:
        if isinstance(self._owner, threading.Thread):
            return [each for each in threading.enumerate() if each not in self._earlier_threads and not _is_ours(each)]
        tasks = asyncio.all_tasks(self._owner.get_loop())
        blocks = {task: task.get_context().get(LAST_BLOCK, (0, 0)) for task in tasks}
        return [task for task, (owner, number) in blocks.items() if owner == id(self._owner) and number >= self._number]


def _is_running(reader: Consumer) -> bool:
    return is_running(reader) if isinstance(reader, threading.Thread) else not reader.done()


def _is_ours(thread: threading.Thread) -> bool:
    return isinstance(thread, Thread) or thread.name.startswith("zmqcluster")
