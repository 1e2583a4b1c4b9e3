"""Functions that compute in threads: they are logged, and the interpreter's switch interval is lowered while they run.

A call to a worker releases the GIL dozens of times, on the event loop and in the store's thread. Each time it then
waits for about one *switch interval* per thread that computes: with Python's 5 ms and ten threads, for seconds in all.
A shorter interval makes the computation itself slower, so it is set only for as long as it is needed.

    a pool's functions use the CPU, and the loop waits for the GIL ──> the interval is lowered
    that lasts for a second ─────────────────────────────────────────> a warning names the functions
    they have ended, or have used little CPU for a second ───────────> the interval is restored

The interval belongs to the whole process. So it is changed only within ``zc.run``, and never if the program has set it.
Without CPU clocks for threads, as on macOS, nothing is noticed.
"""

import logging
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import Context

from zmqcluster.runtime.introspection import calls_of
from zmqcluster.support.forks import on_fork
from zmqcluster.support.node_log import RateLimit, log_fields
from zmqcluster.support.system.clocks import cpu_clock_of

log = logging.getLogger("zmqcluster.node")

DEFAULT_INTERVAL_US = 5_000  # Python's
LOW_INTERVAL_US = 250  # calls gain nothing from less, because the waiting threads then use the CPU to wake up
FUNCTION_CPU_S_MIN = 0.01  # a function that has used less has delayed nobody for long
CPU_SHARE_MIN = 0.1  # of a core; low, because other programs may leave the node no more
GIL_WAIT_S_MIN = 0.002
LASTING_S = 1.0  # computing for this long is logged, and a pause of this length ends it
LOG_INTERVAL_MS = 600_000
COMPUTES = (
    "%s computes in a thread, at %s; threads that compute: %d. They hold the GIL, which slows every call to this node. "
    "Run such work in another process: await loop.run_in_executor(pool, function), with a ProcessPoolExecutor"
)


class NamedWork:
    """Base of the value of a context variable that says, as its ``str``, for what a function runs: a step of a job."""

    __slots__ = ()

    @property
    def runs_again(self) -> bool:
        """Whether the work is running, and an earlier run of it may have had effects."""
        return False

    @property
    def first_values(self) -> dict[object, int]:
        """The hash of the first value that this run has enqueued under each id."""
        raise NotImplementedError


class RunningFunction:
    """A function that runs in a thread of a pool. That thread creates this object."""

    __slots__ = ("_began_cpu_s", "_clock", "_context", "_read_cpu_s", "_thread", "name", "thread_name")

    def __init__(self, name: str, context: Context | None) -> None:
        self.name = name
        self.thread_name = threading.current_thread().name
        self._context = context
        self._thread = threading.get_ident()
        self._clock = cpu_clock_of(self._thread)
        self._began_cpu_s = self._cpu_s()
        self._read_cpu_s = self._began_cpu_s

    def take_cpu_s(self) -> float:
        """Return the CPU time that it has used since the last call; 0 while it has used little in all."""
        cpu_s = self._cpu_s()
        if cpu_s - self._began_cpu_s < FUNCTION_CPU_S_MIN:
            return 0.0
        used_s = cpu_s - self._read_cpu_s
        self._read_cpu_s = cpu_s
        return used_s

    def title(self) -> str:
        """Return its name, and its step if it has one."""
        for value in (self._context or {}).values():
            if isinstance(value, NamedWork):
                return f"{value} ({self.name})"
        return f"the function {self.name}"

    def place(self) -> str:
        """Return the line that its thread runs."""
        for frame, line in calls_of(self._thread):
            return f"{frame.f_code.co_filename}:{line} in {frame.f_code.co_qualname}"
        return "an unknown line"

    def _cpu_s(self) -> float:
        try:
            return 0.0 if self._clock is None else time.clock_gettime(self._clock)
        except OSError:  # its thread has ended meanwhile
            return 0.0


class ComputeWatch:
    """Notices that the functions of one pool compute. The event loop calls it a few times a second while any runs."""

    def __init__(self) -> None:
        self._looked_s = 0.0
        self._since_s: float | None = None  # when they began to compute; None while they do not
        self._seen_s = 0.0  # when they were last seen to compute
        self._warnings = RateLimit(LOG_INTERVAL_MS)

    def begin(self, now_s: float) -> None:
        """The pool was idle, and has got a function."""
        self._looked_s = now_s

    def look(self, functions: Iterable[RunningFunction], now_s: float) -> None:
        """Measure what the running functions have done since the last look, and react to it."""
        used_s = {each: cpu_s for each in functions if (cpu_s := each.take_cpu_s()) > 0}
        uses_cpu = sum(used_s.values()) > CPU_SHARE_MIN * (now_s - self._looked_s)
        self._looked_s = now_s
        if not uses_cpu:
            if now_s - self._seen_s >= LASTING_S:
                self.end()
            return
        self._seen_s = now_s
        if self._since_s is None:
            if _is_gil_contended():
                self._since_s = now_s
                _interval.set_needed(self, True)
        elif now_s - self._since_s >= LASTING_S:
            self._warn(max(used_s, key=used_s.__getitem__), len(used_s), now_s)

    def end(self) -> None:
        """No function of the pool computes any more."""
        if self._since_s is not None:
            self._since_s = None
            _interval.set_needed(self, False)

    def _warn(self, function: RunningFunction, count: int, now_s: float) -> None:
        if self._warnings.allows(function.name, int(now_s * 1000)):
            fields = log_fields("threads.computing", function=function.name, computing_count=count)
            log.warning(COMPUTES, function.title(), function.place(), count, extra=fields)


def _is_gil_contended() -> bool:
    """Return whether another thread keeps the GIL. Much code that computes does not, such as hashlib's and numpy's."""
    if not sys._is_gil_enabled():
        return False
    began_s = time.monotonic()
    time.sleep(GIL_WAIT_S_MIN / 10)  # long enough for a thread that waits for the GIL to take it
    return time.monotonic() - began_s >= GIL_WAIT_S_MIN


class SwitchInterval:
    """The switch interval of this process. It is low while the process is ours and any pool needs that."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # the pools of several loops may call
        self._is_ours = False
        self._is_lowered = False
        self._needed_by: set[ComputeWatch] = set()

    def set_ours(self, is_ours: bool) -> None:
        with self._lock:
            self._is_ours = is_ours
            self._needed_by.clear()
            self._update()

    def set_needed(self, watch: ComputeWatch, is_needed: bool) -> None:
        with self._lock:
            if is_needed:
                self._needed_by.add(watch)
            else:
                self._needed_by.discard(watch)
            self._update()

    def reset_in_child(self) -> None:
        self._lock = threading.Lock()  # a thread of the parent may have held it
        self.set_ours(False)

    def _update(self) -> None:
        present_us = round(sys.getswitchinterval() * 1e6)
        is_set_by_program = present_us != (LOW_INTERVAL_US if self._is_lowered else DEFAULT_INTERVAL_US)
        self._is_lowered = self._is_ours and bool(self._needed_by) and not is_set_by_program
        wanted_us = LOW_INTERVAL_US if self._is_lowered else DEFAULT_INTERVAL_US
        if not is_set_by_program and wanted_us != present_us:
            sys.setswitchinterval((wanted_us + 0.5) / 1e6)  # Python rounds down to microseconds


_interval = SwitchInterval()


@contextmanager
def adaptive_switch_interval() -> Iterator[None]:
    """Let the pools lower the switch interval during the block. Outside the main thread the caller is only a guest."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    forget_fork = on_fork(_interval.reset_in_child)
    _interval.set_ours(True)
    try:
        yield
    finally:
        _interval.set_ours(False)
        forget_fork()
