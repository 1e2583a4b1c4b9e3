"""Watchdog thread for the event loop: it logs a block of the loop, with its cause if there is evidence for one.

    while the block lasts, the thread looks at the loop's stack, keeps a ``BlockFile``, and calls ``while_blocked``
        two looks find the same code of the user, and the thread was on time ──> that code blocks the loop
        it has lasted for 4 × limit more, and the host is not overloaded ──────> unknown, with the stack
    otherwise, when the loop turns again, it compares the CPU time that was used with the lag
        a look has found our own import ───────────────────────────────────────> that import, which is no warning
        it is at least half, and a full garbage collection has ended ──────────> that collection
        the loop has used half, or other threads have ─────────────────────────> they have computed
        many threads of the host wait for each core ───────────────────────────> the host is overloaded
        else ──────────────────────────────────────────────────────────────────> unknown
    each late turn ──> telemetry zmqcluster.loop.stalled(node, lag_ms, stack)

One look proves nothing. Whatever keeps the GIL or stops the process delays this thread too, which then finds the loop
at an arbitrary line. A C function that keeps the GIL on the loop is seen there, but cannot be told from those causes.
Source: asyncio's slow_callback_duration, which logs the callback but not the line; faulthandler.dump_traceback_later.

While the node rests, the thread sleeps until the postponed tick is overdue, or until the rest ends early.

Rule: a stack contains the callback's frames only. Each frame costs a file read, which releases the GIL several times,
and computing code keeps it for 5 ms each time. A late turn waits until a stack that is being read is logged.
"""

import asyncio
import contextlib
import gc
import json
import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Hashable, Sequence
from itertools import pairwise, takewhile
from pathlib import Path
from types import FrameType

from zmqcluster import telemetry
from zmqcluster.runtime.introspection import calls_of
from zmqcluster.support.node_log import log_fields
from zmqcluster.support.system.files import write_private
from zmqcluster.support.system.processes import is_host_overloaded
from zmqcluster.support.system.threads import Thread

log = logging.getLogger("zmqcluster.node")

LOG_AGAIN_FACTOR = 4  # a cause is logged again when its count or its lag has grown by this factor
LOG_AGAIN_S = 3600.0  # or after this time
CAUSES_MAX = 32  # further causes are counted as one
OVERLOADS_MAX = 64  # blocks before an overloaded host is a warning. Hundreds of programs that start at once cause fewer

BLOCKED = "%(node)s: the event loop has been blocked for %(lag_ms)d ms"
IN_USER_CODE = "; it is at\n%(stack)s\nRun code that blocks in a thread: await asyncio.to_thread(function, *arguments)"
USUAL_CAUSES = (
    "The cause is unknown. The usual ones are a C function that keeps the GIL in any thread, a call that blocks the "
    "loop, a busy host or a CPU limit, and a suspended process"
)
STILL_UNKNOWN = f". {USUAL_CAUSES}"
UNKNOWN = f", and has resumed. {USUAL_CAUSES}"
COLLECTION = ", and has resumed. A full garbage collection ran meanwhile, which stops all threads"
OWN_IMPORT = ", and has resumed. zmqcluster has imported a part of itself at its first use"
LOOP_COMPUTED = ", and has resumed. The loop itself computed meanwhile"
THREADS_COMPUTED = (
    ", and has resumed. Other threads computed meanwhile. If they keep the GIL, run their work in another process"
)
OVERLOADED = ", and has resumed. The host is overloaded: many threads wait for each core"
SEEN_AT = ". The loop was seen at this line, which need not be the cause:\n%(stack)s"
REPEATED = "\nThis has happened %(count)d times, and is logged ever more rarely"

LOOP_FILES = (asyncio.events.__file__, asyncio.base_events.__file__, asyncio.runners.__file__)  # uvloop: only runners
OWN_PACKAGES = {"zmqcluster", "zmq", "uvloop", *sys.stdlib_module_names}


class Watchdog:
    """Watches the event loop of the thread that creates it.

    Args:
        name: the name of the node.
        limit_ms: a loop that misses its ticks for longer counts as blocked.
        while_blocked: called in the watchdog thread, at least every ``limit_ms`` while the loop is blocked.
        paths: of its ``BlockFile``.
    """

    def __init__(
        self, name: str, limit_ms: int, while_blocked: Callable[[], object] = lambda: None, paths: Sequence[Path] = ()
    ) -> None:
        self._file = BlockFile(paths)
        self._name = name
        self._limit_s = limit_ms / 1000
        self._while_blocked = while_blocked
        self._loop_thread = threading.get_ident()
        self._turned_s = time.monotonic()
        self._usage = Usage()  # the CPU time used up to the last turn
        self._block = Block(self._turned_s)
        self._repeats = Repeats()
        self._reading = threading.Lock()  # held for a look or a report
        self._wakeup = threading.Lock()  # released to end a sleep; to wait for it costs half as much as for an Event
        self._wakeup.acquire()
        self._is_stopping = False
        self._thread = Thread(target=self._run, name="zmqcluster-watchdog", daemon=True)
        self._thread.start()

    def turned(self) -> None:
        """Record that the loop is running. Cheap; called at each tick of the node."""
        since_s, before = self._turned_s, self._usage
        self._turned_s = time.monotonic()
        self._usage = Usage()
        if self._turned_s - since_s > self._limit_s:
            self._report_end(since_s, before)

    def rest(self, rest_s: float) -> None:
        """Record that the next tick is postponed by ``rest_s``."""
        self._turned_s += rest_s

    def wake(self) -> None:
        """Record that a rest has ended early."""
        self._turned_s = time.monotonic()
        self._usage = Usage()
        self._end_sleep()

    def stop(self) -> None:
        """Stop the thread. Idempotent."""
        if self._thread.is_alive():
            self._is_stopping = True
            self._end_sleep()
            self._thread.join()

    def _end_sleep(self) -> None:
        if self._wakeup.locked():  # only the loop's thread releases it
            self._wakeup.release()

    def _report_end(self, since_s: float, before: Usage) -> None:
        lag_s = self._turned_s - since_s
        lag_ms = round(lag_s * 1000)
        with self._reading:
            block = self._block_since(since_s)
            if block.is_logged:
                log.warning("%s: the event loop has resumed after %d ms", self._name, lag_ms)
            elif not block.reported_lag_s:
                self._report_cause(block, lag_s, self._usage.cause_since(before, lag_s))
        telemetry.emit("zmqcluster.loop.stalled", node=self._name, lag_ms=lag_ms, stack=str(block.shown))

    def _report_cause(self, block: Block, lag_s: float, cause: str) -> None:
        """Report a block that has ended. Its stack tells it from others only if the loop has computed there."""
        if block.has_own_import:
            self._log(block, lag_s, OWN_IMPORT, block.since_s, is_serious=False)
            return
        if cause is UNKNOWN and is_host_overloaded():
            self._log(block, lag_s, OVERLOADED, None, is_serious=False)
            return
        if cause in (UNKNOWN, LOOP_COMPUTED):
            block.shown = block.last_of_user
        has_stack = bool(block.shown.calls)
        is_long_computation = cause is not UNKNOWN and lag_s > LOG_AGAIN_FACTOR * self._limit_s
        key = block.shown.functions if cause is LOOP_COMPUTED else has_stack
        self._log(block, lag_s, cause, key, is_serious=has_stack or is_long_computation)

    def _block_since(self, since_s: float) -> Block:
        if self._block.since_s != since_s:
            self._block = Block(since_s)
        return self._block

    def _log(self, block: Block, lag_s: float, cause: str, key: Hashable, *, is_serious: bool) -> None:
        """Log a block unless it only repeats one. What is not serious, such as one pause, becomes so by repetition."""
        count = self._repeats.add((cause, key), block.since_s, lag_s)
        if count is None:
            return
        text = BLOCKED + cause
        if block.shown.calls and cause is not IN_USER_CODE:
            text += SEEN_AT
        if count > 1:
            text += REPEATED
        is_frequent = count >= (OVERLOADS_MAX if cause is OVERLOADED else LOG_AGAIN_FACTOR)
        level = logging.WARNING if is_serious or is_frequent else logging.INFO
        fields = {"node": self._name, "lag_ms": round(lag_s * 1000), "stack": str(block.shown)}
        log.log(level, text, {**fields, "count": count}, extra=log_fields("loop.stalled", **fields))
        block.is_logged = True

    # --- in the thread

    def _run(self) -> None:
        sleep_s = self._limit_s
        while True:
            due_s = max(time.monotonic(), self._turned_s) + sleep_s
            self._wakeup.acquire(timeout=max(0.0, due_s - time.monotonic()))
            if self._is_stopping:
                self._file.remove()
                return
            late_s = max(0.0, time.monotonic() - due_s)
            with self._reading:
                sleep_s = self._look(late_s)
                block = self._block
            if time.monotonic() - self._turned_s > self._limit_s:
                self._while_blocked()
            if block.since_s == self._turned_s and block.lasting.has_user_code:
                self._file.write(block.since_s, block.last_of_user)
            else:
                self._file.remove()

    def _look(self, late_s: float) -> float:
        """Look at the loop if its tick is overdue, and return the seconds until the next look."""
        since_s = self._turned_s
        lag_s = time.monotonic() - since_s
        if lag_s <= self._limit_s / 2:
            return self._limit_s
        block = self._block_since(since_s)
        stack = Stack.of_callback(self._loop_thread)
        is_first = not block.first_lag_s
        block.add_look(stack, lag_s, late_s)
        if is_first:
            return max(self._limit_s - lag_s, self._limit_s / 8)
        if lag_s > max(self._limit_s, LOG_AGAIN_FACTOR * block.reported_lag_s):
            self._report_lasting(block, stack, lag_s)
        return self._limit_s

    def _report_lasting(self, block: Block, stack: Stack, lag_s: float) -> None:
        was_on_time = block.late_s < lag_s / 4
        is_long = lag_s - block.first_lag_s > LOG_AGAIN_FACTOR * self._limit_s
        if was_on_time and block.lasting.has_user_code:
            cause = IN_USER_CODE
        elif is_long and not block.is_importing and not is_host_overloaded():
            cause = STILL_UNKNOWN
        else:
            return
        block.reported_lag_s = lag_s
        block.shown = stack
        key = block.lasting.functions if block.lasting.has_user_code else ()
        self._log(block, lag_s, cause, key, is_serious=True)


class Block:
    """What is known of one block, which began with the turn at ``since_s``."""

    def __init__(self, since_s: float) -> None:
        self.since_s = since_s
        self.first_lag_s = 0.0  # the lag at the first look
        self.late_s = 0.0  # for this long the watchdog thread could not run either
        self.lasting = Stack()  # the calls that the last two looks have both found
        self.last_of_user = Stack()
        self.has_own_import = False
        self.is_importing = False  # whether either of the last two looks has found our own import
        self.shown = Stack()  # the stack that the log and telemetry show
        self.reported_lag_s = 0.0
        self.is_logged = False  # a report that repeats another is not logged
        self._last = Stack()

    def add_look(self, stack: Stack, lag_s: float, late_s: float) -> None:
        self.first_lag_s = self.first_lag_s or lag_s
        self.late_s += late_s
        self.is_importing = stack.is_own_import or self._last.is_own_import  # the import's caller is not the cause
        self.lasting = Stack() if self.is_importing else stack.shared_with(self._last)
        self._last = stack
        self.has_own_import |= stack.is_own_import
        if stack.has_user_code:
            self.last_of_user = stack


class Usage:
    """The CPU time and the full garbage collections until now. The loop's thread creates this object."""

    __slots__ = ("collections_count", "loop_cpu_s", "process_cpu_s")

    def __init__(self) -> None:
        self.loop_cpu_s = time.thread_time()
        self.process_cpu_s = time.process_time()
        self.collections_count: int = gc.get_stats()[-1]["collections"]

    def cause_since(self, before: Usage, lag_s: float) -> str:
        """Return what has taken at least half of a block that began at ``before``."""
        loop_cpu_s = self.loop_cpu_s - before.loop_cpu_s
        process_cpu_s = self.process_cpu_s - before.process_cpu_s
        if process_cpu_s < lag_s / 2:
            return UNKNOWN
        if self.collections_count > before.collections_count:
            return COLLECTION
        return LOOP_COMPUTED if loop_cpu_s > process_cpu_s / 2 else THREADS_COMPUTED


class Repeats:
    """Counts the blocks of each cause, and chooses those to log: the 1st, 4th, 16th and so on, and far longer ones."""

    def __init__(self) -> None:
        self._by_cause: dict[Hashable, CauseCount] = {}

    def add(self, cause: Hashable, since_s: float, lag_s: float) -> int | None:
        """Count the block that began at ``since_s``, once. Return the count if it is to be logged."""
        known = self._count_of(cause, since_s)
        if since_s != known.since_s:
            known.count += 1
            known.since_s = since_s
        is_news = (
            known.count >= LOG_AGAIN_FACTOR * known.logged_count
            or lag_s > LOG_AGAIN_FACTOR * known.logged_lag_s
            or since_s - known.logged_s > LOG_AGAIN_S
        )
        if not is_news:
            return None
        known.logged_count, known.logged_lag_s, known.logged_s = known.count, lag_s, since_s
        return known.count

    def _count_of(self, cause: Hashable, now_s: float) -> CauseCount:
        self._by_cause = {key: each for key, each in self._by_cause.items() if now_s - each.since_s <= LOG_AGAIN_S}
        if cause not in self._by_cause and len(self._by_cause) >= CAUSES_MAX:
            cause = None
        return self._by_cause.setdefault(cause, CauseCount())


class CauseCount:
    """The blocks of one cause, and the last of them that was logged."""

    def __init__(self) -> None:
        self.count = 0
        self.since_s = -1.0  # when the last block began
        self.logged_count = 0
        self.logged_lag_s = 0.0
        self.logged_s = 0.0


def is_idle(frame: FrameType) -> bool:
    """Return whether the loop whose thread is at ``frame`` waits for an event.

    asyncio's own loop waits in ``selectors``, uvloop in C code that ``asyncio.runners`` calls.
    """
    return frame.f_globals.get("__name__") in ("selectors", "asyncio.runners")


# --- the stack of a blocked loop


def _is_own_import(outer: tuple[str, int, str, str], inner: tuple[str, int, str, str]) -> bool:
    """Whether these are the calls of one of our import statements. A user's module is loaded by ``import_module``."""
    return outer[3] == "zmqcluster" and inner[0] == "<frozen importlib._bootstrap>"


def _is_of_user(call: tuple[str, int, str, str]) -> bool:
    """Generated code, such as the constructor of a ``NamedTuple``, has no module, so its caller decides."""
    file, _, _, package = call
    is_generated = file == "<string>" and (package == "None" or package.startswith("namedtuple_"))
    return package not in OWN_PACKAGES and not is_generated


class Stack:
    """Calls, the outermost first: file, line, function and top-level package. It keeps no frame alive."""

    def __init__(self, calls: tuple[tuple[str, int, str, str], ...] = ()) -> None:
        self.calls = calls
        self.functions = tuple((file, function) for file, _, function, _ in calls)
        self.is_own_import = any(_is_own_import(outer, inner) for outer, inner in pairwise(calls))
        self.has_user_code = not self.is_own_import and any(map(_is_of_user, calls))

    @classmethod
    def of_callback(cls, thread: int) -> Stack:
        """Return the calls inside the callback that the loop of ``thread`` runs."""
        calls = []
        for frame, line in takewhile(lambda call: call[0].f_code.co_filename not in LOOP_FILES, calls_of(thread)):
            package = str(frame.f_globals.get("__name__")).partition(".")[0]
            calls.append((frame.f_code.co_filename, line, frame.f_code.co_name, package))
        return cls(tuple(reversed(calls)))

    def shared_with(self, other: Stack) -> Stack:
        """Return the outer calls that are of the same functions in both."""
        same = takewhile(lambda pair: pair[0] == pair[1], zip(self.functions, other.functions, strict=False))
        return Stack(self.calls[: len(list(same))])

    def __str__(self) -> str:
        lines = traceback.format_list([(file, line, function, None) for file, line, function, _ in self.calls])
        return "".join(lines).rstrip()


class BlockFile:
    """Tells the tools of this host where the user's code blocks the loop, because the node cannot answer them.

    It is JSON: the ``pid``, ``since_s`` by the monotonic clock, and ``calls``, each a file, a line and a function.
    tools/monitoring/traffic/collect.py reads it. If it cannot be written, the log still has the stack.
    """

    def __init__(self, paths: Sequence[Path]) -> None:
        self._paths = paths
        self._text = ""  # what was last written

    def write(self, since_s: float, stack: Stack) -> None:
        text = json.dumps({"pid": os.getpid(), "since_s": since_s, "calls": [call[:3] for call in stack.calls]})
        if text != self._text:
            self._text = text
            for path in self._paths:
                with contextlib.suppress(OSError):
                    write_private(path, text)

    def remove(self) -> None:
        if self._text:
            self._text = ""
            for path in self._paths:
                with contextlib.suppress(OSError):
                    path.unlink()
