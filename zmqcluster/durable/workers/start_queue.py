"""Load shedding of starts: a call whose worker would start too late fails with Overloaded, and starts nothing.

Each start has a *ticket*, its place in a ``StartQueue``. A *held* start waits there for its turn. The times of the
starts that have completed are the *samples* from which the queue estimates the wait.

    a call ── refuses ──> held ──> running ──> complete ──> samples
                 └─> refused └────────┴──> refused: half of its time is over, and the rest is too short

A call is refused if the expected wait is too long for its timeout. The expected wait is the number of starts ahead,
times the recent interval between two completions, so it does not matter what limits them: the processor, the store, or
something in ``init``. That holds only while starts are seen to wait for each other (``StartTimes``). Until then, and
while none completes, as in an outage of the store, nothing is refused. A start that a later one has overtaken is slow
by itself, and leaves the queue.

A start that runs cannot be withdrawn. So while starts wait for each other, few of them run, and the others are held.

The queue is where a call is first known to need a start: with shards on the worker's node, otherwise on the
caller's.
"""

import asyncio
import math
from collections import OrderedDict, deque
from collections.abc import Callable
from itertools import chain

from zmqcluster.core import AdmissionRule, current_scheduler
from zmqcluster.runtime.overload import report_overload

RUNNING_MAX = 1_000  # at the beginning of a burst
RUNNING_MIN = 4
RELEASED_MAX = 250  # so many more may run after each check that finds no wait
CHECK_S = 0.05
LAGS_COUNT = 6  # iterations of the event loop that a start may need: with a loop that lags, more must run at once
WAIT_S_MIN = 0.01  # a shorter one is no queue
STALL_S = 0.25  # without a completion, beyond twice the time of a recent start
GROWTH = 1.25  # a start may always take so many times as long as the quickest: that shows whether more can run at once


class Ticket:
    """The place of one start in a queue.

    Attributes:
        turn: while it is held, done when it may begin.
        is_abandoned: its callers have left. It still delays the starts behind it.
    """

    __slots__ = ("ahead_count", "began_s", "came_s", "completed_count", "is_abandoned", "turn")

    ahead_count: int  # that were running when it began
    began_s: float
    came_s: float
    completed_count: int  # of the queue when it began
    is_abandoned: bool
    turn: asyncio.Future[None] | None

    def shed(self, wait_s: float, now_s: float, queue_length: int) -> int:
        """Refuse its calls that have used half of their time, and have less than ``wait_s`` left; return how many."""
        raise NotImplementedError


class StartQueue:
    """The starts of one kind of workers on one node. It is idle when nothing waits, and nothing was refused lately.

    Attributes:
        is_long: whether starts wait for each other, as of the last check.
    """

    def __init__(self, kind: str, on_idle: Callable[[], object] = lambda: None) -> None:
        self.is_long = False
        self._kind = kind
        self._on_idle = on_idle
        self._scheduler = current_scheduler()
        self._time = self._scheduler.loop.time
        self._rule = AdmissionRule()
        self._running: OrderedDict[Ticket, None] = OrderedDict()
        self._held: OrderedDict[Ticket, None] = OrderedDict()
        self._running_max = RUNNING_MAX
        self._times = StartTimes()
        self._completed_count = 0
        self._moved_s = 0.0  # when a start has last completed, or was dropped at its end
        self._is_shedding = False
        self._is_checking = False
        self._check_at_s = 0.0

    def __len__(self) -> int:
        return len(self._running) + len(self._held)

    def is_slow_for(self, timeout_s: float) -> bool:
        """Whether starts wait so long that it matters to a call with this timeout."""
        return self.is_long and (self._is_shedding or self._times.waited_s > timeout_s / 10)

    def refuses(self, timeout_s: float) -> int:
        """Judge a call that needs a start. Return 0 to admit it, else the number of starts ahead of it."""
        if not self.is_slow_for(timeout_s):
            return 0
        count = len(self)
        service_s = self._times.service_s
        interval_s = self._times.interval_s
        is_probe = count * interval_s <= min(GROWTH * service_s, 0.9 * timeout_s)
        wait_s = 0.0 if is_probe else (count + 1) * interval_s - service_s
        if self._rule.admits(
            wait_s, service_s + min(self._reply_s(), timeout_s / 4), interval_s, timeout_s, self._time()
        ):
            return 0
        self._is_shedding = True
        report_overload(self._scheduler, "call_refused", self._kind)
        return count

    def add(self, ticket: Ticket) -> None:
        """Add a start. It must await its ``turn``, if it has one."""
        ticket.came_s = self._time()
        ticket.is_abandoned = False
        ticket.turn = None
        if len(self._running) < self._running_max and not self._held:
            self._begin(ticket, ticket.came_s)
        else:
            self._held[ticket] = None
            ticket.turn = self._scheduler.loop.create_future()
        if not self._is_checking:
            self._check_later()

    def complete(self, ticket: Ticket, now_s: float) -> None:
        """Record that the worker of a ticket has started, and let held starts begin."""
        self._completed_count += 1
        self._moved_s = now_s
        if ticket in self._running:
            # The starts that this one has overtaken are slow by themselves, and leave the queue with it.
            while self._running.popitem(last=False)[0] is not ticket:
                pass
            shared_count = max(self._completed_count - ticket.completed_count, ticket.ahead_count + 1)
            self._times.add(now_s - ticket.began_s, ticket.began_s - ticket.came_s, shared_count, len(self._running))
            if self._held:
                self._release(now_s)

    def discard(self, ticket: Ticket) -> None:
        """Remove a start that has failed, or is not needed any more."""
        now_s = self._time()
        if ticket.is_abandoned and ticket in self._running:
            self._moved_s = now_s
        self._held.pop(ticket, None)
        self._running.pop(ticket, None)
        self._release(now_s)

    def _begin(self, ticket: Ticket, now_s: float) -> None:
        ticket.began_s = now_s
        ticket.ahead_count = len(self._running)
        ticket.completed_count = self._completed_count
        self._running[ticket] = None

    def _release(self, now_s: float) -> None:
        while self._held and len(self._running) < self._running_max:
            ticket, _ = self._held.popitem(last=False)
            self._begin(ticket, now_s)
            turn = ticket.turn
            ticket.turn = None
            if turn is not None and not turn.done():
                turn.set_result(None)

    # --- the periodic check

    def _check_later(self) -> None:
        self._is_checking = True
        self._check_at_s = self._time() + CHECK_S
        self._scheduler.loop.call_later(CHECK_S, self._check, context=self._scheduler.context)

    def _check(self) -> None:
        """Update the estimates, refuse the calls that would be late, and adapt how many starts run at once."""
        now_s = self._time()
        self._is_checking = False
        if not self._scheduler.process_count:
            return  # the node has stopped
        times = self._times
        if times.has_samples and times.update():
            self._rule = AdmissionRule()
        batch_s = max(2 * times.took_s, len(self._running) * times.interval_s)  # they may complete all at once
        is_moving = times.has_samples and now_s - self._moved_s <= batch_s + STALL_S
        self._is_shedding = self._rule.is_shedding(now_s)
        have_waited = times.shows_waiting and times.waited_s > WAIT_S_MIN
        self._set_long(is_moving and (self._is_shedding or have_waited))
        if self.is_long:
            self._shed_late(now_s)
        self._adapt_running_max(now_s, is_moving)
        if self or self._is_shedding or now_s - self._moved_s < STALL_S:
            self._check_later()
        else:
            self._times = StartTimes()  # the next burst may be of other starts
            self._set_long(False)
            self._on_idle()

    def _adapt_running_max(self, now_s: float, is_moving: bool) -> None:
        """If starts wait for each other, let only so many run that whatever limits them is kept busy."""
        times = self._times
        oldest = next(iter(self._running), None)
        took_s = max(times.took_s, 0.0 if oldest is None else now_s - oldest.began_s)
        if is_moving and times.interval_s and took_s > 2 * times.service_s + CHECK_S:
            busy_count = (3 * times.service_s + 2 * CHECK_S) / times.interval_s
            lag_count = min(LAGS_COUNT * (now_s - self._check_at_s) / times.interval_s, RUNNING_MAX)
            self._running_max = int(max(RUNNING_MIN, busy_count, lag_count))
        elif self._held:
            self._running_max += min(self._running_max, RELEASED_MAX)
        else:
            self._running_max = RUNNING_MAX
        self._release(now_s)

    def _shed_late(self, now_s: float) -> None:
        """Refuse the waiting calls whose starts would complete too late, and drop the held starts that nobody needs."""
        length = len(self)
        ahead_count = 0
        refused_count = 0
        interval_s = self._times.interval_s
        reply_s = self._reply_s()
        for ticket in list(chain(self._running, self._held)):
            if not ticket.is_abandoned:
                refused_count += ticket.shed((ahead_count + 1) * interval_s + reply_s, now_s, length)
            if ticket.is_abandoned and ticket.turn is not None:
                del self._held[ticket]
                if not ticket.turn.done():
                    ticket.turn.set_result(None)
            else:
                ahead_count += 1
        if refused_count:
            report_overload(self._scheduler, "call_refused", self._kind, refused_count)

    def _reply_s(self) -> float:
        """Return how much of its timeout a call needs after the start."""
        return 0.0

    def _set_long(self, is_long: bool) -> None:
        self.is_long = is_long


SAMPLES_COUNT = 4
WAITING_FACTOR = 2.5  # of the quickest start; one that has just missed a batch of the store takes twice as long
ALONE_MAX = 4  # starts that may run beside one that counts as alone
CROWD_MIN, CROWD_FACTOR, SAME_SHARE = 8, 3, 0.1  # the same time within a tenth, with three times as many starts


class StartTimes:
    """Estimates from the starts that have completed lately, as of the last ``update``. They err on the short side.

    Starts run side by side, so a long one may have waited for others, or be slow by itself. The quickest start tells
    which. It is measured again when a start has run alone, or when the number of running starts makes no difference.

    Attributes:
        service_s: how long a start takes that waits for no other.
        took_s: how long the recent ones have run.
        waited_s: by how much they took longer than ``service_s``, with the time for which they were held.
        interval_s: between two completions.
    """

    def __init__(self) -> None:
        self.service_s = 0.0
        self.took_s = 0.0
        self.waited_s = 0.0
        self.interval_s = 0.0
        self._samples: deque[tuple[float, float, int]] = deque(maxlen=SAMPLES_COUNT)
        self._quickest_s = math.inf
        self._compared = 0.0, 0  # a ``took_s``, and the starts that shared that time

    @property
    def has_samples(self) -> bool:
        return bool(self._samples)

    @property
    def shows_waiting(self) -> bool:
        """Whether the recent starts have waited for each other."""
        return len(self._samples) == SAMPLES_COUNT and self.took_s > WAITING_FACTOR * self.service_s

    def add(self, took_s: float, held_s: float, shared_count: int, running_count: int) -> None:
        """A start has completed. ``shared_count`` have done so in its time, and ``running_count`` still run."""
        self._samples.append((took_s, held_s, shared_count))
        if took_s < self._quickest_s or (shared_count == 1 and running_count <= ALONE_MAX):
            self._quickest_s = took_s

    def update(self) -> bool:
        """Compute the estimates. Return True if what seemed to be waiting is the time that each start takes."""
        took_s, _, count = min(self._samples)
        before_s, before_count = self._compared
        fewer, more = sorted((count, before_count))
        is_own_time = False
        if abs(took_s - before_s) >= SAME_SHARE * before_s:
            self._compared = took_s, count
        elif more >= max(CROWD_MIN, CROWD_FACTOR * fewer) and took_s > 2 * self._quickest_s:
            self._quickest_s = took_s
            is_own_time = True
        self.service_s = min(self._quickest_s, took_s)
        self.took_s = took_s
        self.waited_s = min(each_s + held_s for each_s, held_s, _ in self._samples) - self.service_s
        self.interval_s = min(each_s / count for each_s, _, count in self._samples)
        return is_own_time
