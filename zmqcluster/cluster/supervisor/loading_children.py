"""Durable children of a cluster supervisor whose states are being loaded. Their processes start with these states.

    add(run, name, durable, start) ──> on_loaded ──> StatesLoaded to the supervisor ──> start_next()

No child needs a coroutine that waits for its state, so durable children fail over as fast as others.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Protocol

from zmqcluster.cluster.supervisor.protocol.child_reconciler import STEP_CHILDREN_MAX
from zmqcluster.core import Scheduler, UndroppableMessage, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.ids import Pid
from zmqcluster.otp.server.durability import Durability, LoadedState
from zmqcluster.runtime.process import send

RELOAD_S = 1.0  # delay between attempts to load a state whose replicas are unreachable
STEP_S_MAX = 0.005  # the time for one batch of starts: an ``init`` may block the event loop

Start = Callable[[LoadedState | None], Pid | None]  # None: the child loads its state by itself

LATE_MAX = 5_000  # waiting requests while the store is slow; each takes about 2 KB, and its worker 4 KB later
WAITING_MAX = 25_000  # waiting requests while the store answers in time
RECOUNT_MS = 100  # minimum time between two recounts, which remove the children that have started


class StatesLoaded(UndroppableMessage):
    """``LoadingChildren.start_next`` has children to start."""


class LoadingChildren:
    """The loading children of the running supervisor, by the number of their run. It is a ``StateReceiver``."""

    def __init__(self) -> None:
        self.supervisor = current_pid()
        self.starts: dict[int, Start] = {}
        self.loaded: list[tuple[int, LoadedState | None]] = []

    def __len__(self) -> int:
        return len(self.starts)

    def add(self, run: int, name: str, durable: Durability, start: Start) -> None:
        """Load the state of a child. Raises ConfigError if the node has no store."""
        durable.preload(name, self, run)
        self.starts[run] = start

    def is_waiting_for(self, run: int) -> bool:
        return run in self.starts

    def on_loaded(self, run: int, loaded: LoadedState | None) -> None:
        self.loaded.append((run, loaded))
        if len(self.loaded) == 1:  # else a message is on its way
            send(self.supervisor, StatesLoaded())

    def retry_later(self, load: Callable[[], None]) -> None:
        scheduler = current_scheduler()
        scheduler.loop.call_later(RELOAD_S, self._retry, scheduler, load)

    def _retry(self, scheduler: Scheduler, load: Callable[[], None]) -> None:
        if scheduler.is_alive(self.supervisor):  # else the node may have stopped
            load()

    def drop(self, run: int) -> bool:
        """Cancel the start of ``run``; return whether it was pending."""
        return self.starts.pop(run, None) is not None

    def start_next(self) -> Iterator[tuple[int, Pid | None]]:
        """Start a batch of children whose states are loaded; yield run and pid. A further batch gets a new message."""
        time = current_scheduler().loop.time
        end_s, count = time() + STEP_S_MAX, 0
        for count, (run, state) in enumerate(self.loaded[:STEP_CHILDREN_MAX], 1):  # noqa: B007
            start = self.starts.pop(run, None)
            if start is not None:
                yield run, start(state)
            if time() > end_s:
                break
        del self.loaded[:count]
        if self.loaded:
            send(self.supervisor, StatesLoaded())


# --- load shedding


class StateLoads(Protocol):
    """The loads of durable states on this node."""

    @property
    def has_loads(self) -> bool:
        """Whether any state is being loaded."""
        ...

    @property
    def is_late(self) -> bool:
        """Whether the store is slow to answer."""
        ...


class WaitingStarts:
    """Limits the requests that wait for a child to start while states are being loaded.

    The requests are counted by child. Finished ones are removed lazily, which adds no cost to a start.

    Args:
        is_starting: whether the child with this id has been requested, and does not run yet.
    """

    def __init__(self, is_starting: Callable[[str], bool]) -> None:
        self.count = 0
        self._is_starting = is_starting
        self._counts: Counter[str] = Counter()
        self._recount_ms = 0

    def admit(self, child_id: str, loads: StateLoads, now_ms: int) -> bool:
        """Count a request; False if there is no room for it."""
        if not loads.has_loads:
            self._counts.clear()
            self.count = 0
            return True
        count_max = LATE_MAX if loads.is_late else WAITING_MAX
        if self.count >= count_max and now_ms >= self._recount_ms:
            self._counts = Counter({each: count for each, count in self._counts.items() if self._is_starting(each)})
            self.count, self._recount_ms = self._counts.total(), now_ms + RECOUNT_MS
        if self.count >= count_max:
            return False
        self._counts[child_id] += 1
        self.count += 1
        return True
