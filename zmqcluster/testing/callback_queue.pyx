# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
"""Callback queue of an event loop in virtual time: what is ready, the timers, and the clock that they move.

    call_soon ─────────────────────────────────> ready ──run_turns──> callbacks
    call_at ──> timers, a heap of time and number ──due──^        nothing is ready: now_s = the next timer
       └── their cell is suspended: held ──resume──> ready, timers

The *cell* of a callback is the value of a context variable in its context.

Invariants: the clock moves only when no callback is ready. Callbacks of a suspended cell are held in order.
Timers of the same time are due in the order in which they were set.
Compiled because a simulation takes about twice as long with the same queue in Python (the benchmark row
``simulation.five_idle``). ``testing.virtual_loop`` is the loop.
"""
cimport cython

from collections import deque
from heapq import heapify

cdef extern from "Python.h":
    object PyContext_CopyCurrent()
    object PyContext_Copy(object context)
    int PyContext_Enter(object context) except -1
    int PyContext_Exit(object context) except -1

cdef double RESOLUTION_S = 1e-9             # timers this close together fall due together, as with asyncio on Linux
cdef double PRECISE_S_MAX = 4_194_304.0     # 2**22; up to here adjacent floats differ by less than half of that
cdef Py_ssize_t CANCELLED_MAX = 100         # cancelled timers in the heap, if they are also more than half of it


@cython.freelist(256)
cdef class Callback:
    """What ``call_soon`` and ``call_at`` return; has the interface of asyncio.TimerHandle."""
    cdef CallbackQueue queue
    cdef object function
    cdef tuple arguments
    cdef object context
    cdef double when_s
    cdef unsigned long long number          # 0: no timer
    cdef bint is_cancelled

    def __lt__(self, Callback other):
        return is_earlier(self, other)

    def cancel(self):
        if not self.is_cancelled:
            self.is_cancelled = True
            self.function = self.arguments = None
            if self.number:
                self.queue.timer_cancelled()

    def cancelled(self):
        return self.is_cancelled

    def when(self):
        return self.when_s

    def get_context(self):
        return self.context


cdef inline bint is_earlier(Callback one, Callback other) noexcept:
    return one.when_s < other.when_s or (one.when_s == other.when_s and one.number < other.number)


cdef int push(list timers, Callback timer) except -1:
    """As ``heapq.heappush``, which would call ``__lt__``."""
    cdef Py_ssize_t at = len(timers)
    cdef Py_ssize_t parent
    timers.append(timer)
    while at:
        parent = (at - 1) >> 1
        if not is_earlier(timer, <Callback>timers[parent]):
            break
        timers[at] = timers[parent]
        at = parent
    timers[at] = timer
    return 0


cdef Callback pop(list timers):
    """As ``heapq.heappop``: remove and return the earliest timer."""
    cdef Callback last = <Callback>timers.pop()
    cdef Callback earliest
    cdef Py_ssize_t count = len(timers)
    cdef Py_ssize_t at = 0
    cdef Py_ssize_t child = 1
    if count == 0:
        return last
    earliest = <Callback>timers[0]
    while child < count:
        if child + 1 < count and is_earlier(<Callback>timers[child + 1], <Callback>timers[child]):
            child += 1
        if not is_earlier(<Callback>timers[child], last):
            break
        timers[at] = timers[child]
        at, child = child, 2 * child + 1
    timers[at] = last
    return earliest


@cython.final
cdef class CallbackQueue:
    """The callbacks of one loop.

    Args:
        cell: the context variable that has the cell of a callback.
        on_error: called with each exception that a callback raises, and with the callback.
        turns_max: turns without a move of the clock, after which ``run_turns`` returns.
    """
    cdef readonly double now_s
    cdef readonly object ready              # deque
    cdef readonly list timers               # a heap
    cdef readonly long turns                # since the clock has moved
    cdef dict held                          # suspended cell -> list of its callbacks
    cdef bint is_closed                     # what is added then is dropped
    cdef object cell
    cdef object on_error
    cdef long turns_max
    cdef unsigned long long numbers
    cdef Py_ssize_t cancelled_count

    def __init__(self, cell, on_error, double now_s, long turns_max):
        self.now_s = now_s
        self.ready = deque()
        self.timers = []
        self.held = {}
        self.cell = cell
        self.on_error = on_error
        self.turns_max = turns_max

    def time(self):
        return self.now_s

    def advance(self, double seconds):
        self.now_s += seconds

    # --- adding

    def call_soon(self, function, *arguments, context=None):
        cdef Callback callback = self.new(function, arguments, context)
        self.add(callback)
        return callback

    def call_later(self, double delay_s, function, *arguments, context=None):
        return self.new_timer(self.now_s + delay_s, function, arguments, context)

    def call_at(self, double when_s, function, *arguments, context=None):
        return self.new_timer(when_s, function, arguments, context)

    cdef Callback new_timer(self, double when_s, object function, tuple arguments, object context):
        cdef Callback callback = self.new(function, arguments, context)
        self.numbers += 1
        callback.number = self.numbers
        callback.when_s = when_s
        self.add(callback)
        return callback

    cdef inline Callback new(self, object function, tuple arguments, object context):
        cdef Callback callback = Callback.__new__(Callback)
        callback.queue = self
        callback.function = function
        callback.arguments = arguments
        callback.context = PyContext_CopyCurrent() if context is None else context
        return callback

    cdef inline int add(self, Callback callback) except -1:
        if self.is_closed:
            return 0
        if self.held:
            held = self.held.get(callback.context.get(self.cell))
            if held is not None:
                held.append(callback)
                return 0
        if callback.number:
            push(self.timers, callback)
        else:
            self.ready.append(callback)
        return 0

    cdef int timer_cancelled(self) except -1:
        """Remove cancelled timers when there are many; others leave the heap when they are due."""
        self.cancelled_count += 1
        if self.cancelled_count > max(CANCELLED_MAX, len(self.timers) // 2):
            self.cancelled_count = 0
            self.timers[:] = [timer for timer in self.timers if not (<Callback>timer).is_cancelled]
            heapify(self.timers)
        return 0

    # --- cells

    def suspend(self, cell):
        """Run no callback of ``cell`` from now on; hold them for ``resume``."""
        if cell in self.held:
            return
        ready, timers = list(self.ready), sorted(self.timers)
        self.held[cell] = [each for each in ready + timers if self.is_of(each, cell)]
        self.ready.clear()
        self.ready.extend([each for each in ready if not self.is_of(each, cell)])
        self.timers[:] = [each for each in timers if not self.is_of(each, cell)]

    cdef bint is_of(self, Callback callback, object cell) except -1:
        return callback.context.get(self.cell) == cell

    def resume(self, cell):
        """Run the callbacks of ``cell`` again, the held ones first and in their order."""
        for callback in self.held.pop(cell, ()):
            if not (<Callback>callback).is_cancelled:
                self.add(callback)

    def close(self):
        """Drop all callbacks, and those that are added later."""
        self.is_closed = True
        self.held.clear()
        self.ready.clear()
        self.timers.clear()

    # --- running

    def run_turns(self, run):
        """Run until ``run.is_over`` and nothing is due any more. Return whether that was reached.

        False: no callback is left, or the clock has not moved for ``turns_max`` turns.
        """
        while not run.is_over or self.ready or self.has_due_timer():
            if not self.run_turn():
                return False
        return True

    cpdef bint run_turn(self) except -1:
        """Run what is ready. If nothing is, move the clock to the next timer first. Return as ``run_turns``."""
        cdef Py_ssize_t count
        cdef double due_s
        cdef Callback callback
        while self.timers and (<Callback>self.timers[0]).is_cancelled:
            pop(self.timers)
        if not self.ready and not self.timers:
            return False
        if self.ready or (<Callback>self.timers[0]).when_s <= self.now_s:
            self.turns += 1
            if self.turns > self.turns_max:
                return False
        else:
            self.turns = 0
            self.now_s += (<Callback>self.timers[0]).when_s - self.now_s
        due_s = self.due_s()
        while self.timers and (<Callback>self.timers[0]).when_s < due_s:
            callback = pop(self.timers)
            if not self.ready and not self.has_due_timer():
                self.run(callback)              # alone, as nearly always
                return True
            self.ready.append(callback)
        count = len(self.ready)
        while count and self.ready:             # a callback may run turns itself, or suspend a cell
            count -= 1
            callback = self.ready.popleft()
            if not callback.is_cancelled:
                self.run(callback)
        return True

    cdef inline double due_s(self) noexcept:
        """The time before which timers are due: a little ahead.

        With ``RESOLUTION_S`` alone a timer of the current time would never be due after 97 days, when two adjacent
        floats differ by more.
        """
        return self.now_s + (RESOLUTION_S if self.now_s < PRECISE_S_MAX else self.now_s * 4.5e-16)

    cdef bint has_due_timer(self) except -1:
        return len(self.timers) > 0 and (<Callback>self.timers[0]).when_s < self.due_s()

    cdef int run(self, Callback callback) except -1:
        context = callback.context
        try:
            PyContext_Enter(context)
        except RuntimeError:                    # the caller of a nested run is in it, and it cannot be entered twice
            context = PyContext_Copy(context)
            PyContext_Enter(context)
        failure = None
        try:
            callback.function(*callback.arguments)
        except (SystemExit, KeyboardInterrupt):
            raise
        except BaseException as error:
            failure = error                     # reported outside of the context, which the loop's handler may enter
        finally:
            PyContext_Exit(context)
        if failure is not None:
            self.on_error(failure, callback)
        return 0
