"""``Backlog``: the messages that wait for the reader of one subscription. The core has its ring: see backlog.pxi."""

import asyncio
import threading
import time
from contextvars import ContextVar
from itertools import count
from typing import NamedTuple
from weakref import WeakKeyDictionary, WeakSet

from zmqcluster.bus.checks import TopicFilter
from zmqcluster.bus.subscriptions.consumers import Consumer, current_consumer
from zmqcluster.core import Delivery, Gap, ReentrantLock
from zmqcluster.runtime.broadcasts.back_pressure.subscriber import HoldingBacklog
from zmqcluster.support.constants import REPLAY_S
from zmqcluster.support.system.threads import Thread, is_running
from zmqcluster.support.up_channel import LossCause, report_loss
lazy from zmqcluster.bus.handlers.callbacks import BusCallback

# --- ``Readers``: the threads and tasks that may read one subscription of ``subscribe``.
#
# Back-pressure asks two questions. While a subscription has a loop, the subscription holds its publishers without a
# time limit. And a cycle of full subscriptions is certain only if every possible reader waits in ``publish``:
#
#     the subscription                 its possible readers
#     has loops                        the threads and tasks of those loops
#     has none                         those that have read it and still run, or else the owner of its block;
#                                      and all that the program has started during the block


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


# --- The backlog

BACKLOG_MAX = 250_000  # messages, by default
BACKLOG_BYTES_MAX = 64 * 1024 * 1024

SAME_GAP_S = 1.0  # a full backlog drops one message at a time; a pause of this length ends its gap


class GapsOfCause:
    """``lost_count`` are the messages that are known to be lost. ``publisher`` and ``last_s`` are of the latest gap."""

    def __init__(self) -> None:
        self.count = 0
        self.unknown_count = 0  # the gaps whose size is unknown
        self.lost_count = 0
        self.publisher: str | None = None
        self.last_s = float("-inf")


class GapCounts:
    """The gaps that one subscription has had, by their cause, for tools/monitoring/traffic.

    The node's loop writes it, and any thread may read a copy of ``by_cause``. Times are of the node's clock.
    """

    def __init__(self) -> None:
        self.by_cause: dict[str, GapsOfCause] = {}
        self._fails_job = False

    def fail_job_at_loss(self) -> None:
        """The subscription wants every message."""
        self._fails_job = True

    def report(self, cause: LossCause) -> None:
        if self._fails_job:
            report_loss(cause)

    def add(self, gap: Gap, now_s: float) -> None:
        """Count messages that did not arrive."""
        gaps = self._of(gap.cause)
        gaps.count += 1
        gaps.unknown_count += gap.count == 0
        gaps.lost_count += gap.count
        gaps.publisher = gap.publisher
        gaps.last_s = now_s

    def add_dropped(self, count: int, now_s: float) -> None:
        """Count messages for which the backlog had no room."""
        gaps = self._of("slow")
        gaps.count += now_s - gaps.last_s >= SAME_GAP_S
        gaps.lost_count += count
        gaps.publisher = None
        gaps.last_s = now_s

    def _of(self, cause: str) -> GapsOfCause:
        if cause not in self.by_cause:
            self.report(LossCause.REJECTED if cause == "invalid" else LossCause.GAP)
            self.by_cause[cause] = GapsOfCause()
        return self.by_cause[cause]


class RejectedMessage(NamedTuple):
    """A message that a reader could not decode."""

    topic: str
    publisher: str
    problem: str
    time_s: float  # monotonic


class Backlog(HoldingBacklog):
    """The backlog of a subscription to ``topic``. It is safe in any thread.

    Attributes:
        filters: that topic and the further ones.
        callback: calls the function of ``bus.on``. It is None if the program reads the messages itself.
        merged_into: the backlog to which its messages move at once, together with those of other subscriptions.
        has_own_bound: whether the program has set ``backlog_max``, and so lets it drop messages.
        readers: those of a block of ``subscribe``, and otherwise None.
    """

    def __init__(
        self,
        scope: str,
        topic: str,
        *,
        is_pattern: bool,
        further_filters: tuple[TopicFilter, ...] = (),
        latest: bool = False,
        queue: str | None = None,
        backlog_max: int | None = None,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        callback: BusCallback | None = None,
        shared_lock: ReentrantLock | None = None,
        merged_into: Backlog | None = None,
    ) -> None:
        super().__init__(topic, is_pattern, latest, queue, backlog_max or BACKLOG_MAX, BACKLOG_BYTES_MAX, shared_lock)
        self.scope = scope
        self.has_own_bound = backlog_max is not None
        self.readers: Readers | None = None
        self.filters = (TopicFilter(topic, is_pattern), *further_filters)
        self.callback = callback
        self.merged_into = merged_into
        self.replay_s = replay_s
        self.past_s = past_s
        self.earlier_positions: dict[str, int] | None = None
        self.earlier_s = 0.0
        self.gaps = GapCounts()
        self.last_rejection: RejectedMessage | None = None

    @property
    def labels(self) -> tuple[str, str, str]:
        """Those of its metrics."""
        return self.scope, self.topic, self.queue or ""

    def resume(self, positions: dict[str, int], earlier_s: float) -> None:
        """Before its subscription: continue one that has begun ``earlier_s`` ago, and has read up to ``positions``."""
        self.earlier_positions = positions
        self.earlier_s = earlier_s
        self.past_s = 0.0

    def put_item(self, item: Delivery | Gap) -> None:
        if isinstance(item, Gap):
            self.put_gap(item)
        else:
            self.put(item)

    def begin_block(self) -> None:
        """The calling thread or task begins the block of ``subscribe``."""
        self.readers = Readers()

    def on_loop(self, loop: object) -> None:
        """The calling thread or task begins a loop, which lasts as long as the object ``loop``."""
        if self.readers is not None:
            with self.lock:
                self.readers.add_loop(loop)
                self.resume_holding(at_once=True)

    def possible_readers(self) -> list[Consumer]:
        """Return the threads and tasks of which one must move before the next message is read; none if not known."""
        if self.readers is not None:
            return self.readers.possible()
        running = None if self.callback is None else self.callback.running
        if running is not None and isinstance(running.runner, asyncio.Task):
            return [running.runner]
        return [each for each in threading.enumerate() if running is not None and each.ident == running.runner]

    @property
    def is_attended(self) -> bool:
        return self.callback is not None or (self.readers is not None and bool(self.readers.loops))

    def counts(self) -> dict[str, int]:
        """For runtime/metrics.py."""
        of_causes = self.gaps.by_cause.copy().values()
        unknown_count = sum(each.unknown_count for each in of_causes)
        return {
            "lost": self.dropped_count + self.missed_count,
            "rejected": self.rejected_count,
            "known_gaps": sum(each.count for each in of_causes) - unknown_count,
            "unknown_gaps": unknown_count,
        }

    def on_rejected(self, delivery: Delivery, problem: str) -> None:
        """A reader cannot decode a message."""
        self.last_rejection = RejectedMessage(delivery.topic, delivery.publisher, problem, time.monotonic())
        self.gaps.report(LossCause.REJECTED)
        self.reject(delivery)
