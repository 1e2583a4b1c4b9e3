# Waits of threads and tasks for the node's loop, and fairness for a task that never has to wait.
#
#    a wait ──CHECK_S──> check() ──False──> it sleeps until it is woken, its time is over, or a signal handler is due
#      ^                   └──True: the loop may be closed without notice──┐
#      └───────────────────────────────────────────────────────────────────┘
#
# Most waits end before the first check, and are spared the system calls of signal_pipe.pxi.

import threading

from cpython.pythread cimport (
    NOWAIT_LOCK, PyThread_acquire_lock, PyThread_allocate_lock, PyThread_free_lock, PyThread_release_lock,
    PyThread_type_lock,
)

cdef extern from "Python.h" nogil:
    int PyThread_acquire_lock_timed(PyThread_type_lock, long long microseconds, bint is_interruptible)
    enum: PY_LOCK_ACQUIRED, PY_LOCK_INTR

cdef object current_loop = asyncio.get_running_loop

cdef double CHECK_S = 0.25
cdef double SLEEP_S_MAX = 86_400        # the timeouts of the system are bounded
cdef int TASK_TURN_CALLS_MAX = 512      # a task yields after this many calls, or after ``constants.TASK_TURN_S``
cdef double STALE_S = 0.01              # if the loop has not run for so long, newer messages may wait in its sockets
cdef double CATCH_UP_S_MAX = 0.05
cdef double PROBE_S = 0.001


@cython.final
cdef class ThreadWaiter:
    """One wait of a thread. Any thread or signal handler may wake it, also in advance."""
    cdef PyThread_type_lock held_lock   # until the wake. Unlike a threading.Lock, it can be used without the GIL
    cdef bint is_released               # or about to be. ``pipe_lock`` guards it
    cdef object condition               # only in the test kit
    cdef Mutex pipe_lock                # either ``wake`` sees the pipe, or the sleep sees ``is_woken``
    cdef SignalPipe pipe                # while the main thread sleeps
    cdef bint is_woken

    def __cinit__(self):
        self.held_lock = PyThread_allocate_lock()
        if self.held_lock == NULL:
            raise MemoryError
        PyThread_acquire_lock(self.held_lock, NOWAIT_LOCK)

    def __dealloc__(self):
        if self.held_lock != NULL:
            PyThread_free_lock(self.held_lock)

    cdef int renew(self) except -1:
        """Prepare another wait. Nobody may still call ``wake`` for the last one."""
        self.is_woken = False
        self.condition = None
        return 0

    def wake(self, _=None):
        lock(&self.pipe_lock)
        cdef bint was_released = self.is_released
        self.is_woken = self.is_released = True
        if self.pipe is not None:
            self.pipe.wake()
        unlock(&self.pipe_lock)
        if not was_released:
            self.release()
        if self.condition is not None:
            with self.condition:
                self.condition.notify()

    cdef inline int release(self) except -1:
        if collecting_thread == current_thread():       # see loop_activity.pxi
            late_wakes.append(self)
        else:
            PyThread_release_lock(self.held_lock)
        return 0

    cpdef bint wait(self, double left_s, check) except -1:
        """Return whether it was woken in time. Only a wait for a virtual loop has no ``check``."""
        if check is None:
            return self.wait_in_test(left_s)
        while left_s > 0 and not self.is_woken:
            if self.acquire(min(left_s, CHECK_S)):      # the release may be that of the wait before ``renew``
                continue
            if not check() and left_s > CHECK_S:
                left_s -= self.sleep(min(left_s - CHECK_S, SLEEP_S_MAX))
            left_s -= CHECK_S
        return self.is_woken

    cdef int spin(self, BusyPoll poll) except -1:
        """Before ``wait``: poll for the wake, unless ``poll`` backs off or another thread is using it."""
        if self.is_woken or poll.until_ns or not poll.try_begin(1):
            return 0
        cdef uint64_t until_ns = poll.until_ns
        cdef bint is_acquired = False
        with nogil:
            while not is_acquired and monotonic_ns() <= until_ns:
                sched_yield()
                is_acquired = PyThread_acquire_lock(self.held_lock, NOWAIT_LOCK)
        if is_acquired:
            self.note_acquired()
        poll.end_poll()
        return 0

    cdef bint acquire(self, double limit_s) except -1:
        """Return whether it has got ``held_lock`` in time. Signal handlers run meanwhile."""
        cdef uint64_t now_ns = monotonic_ns()
        cdef uint64_t until_ns = now_ns + <uint64_t>(limit_s * 1e9)
        cdef int status = PY_LOCK_INTR
        while status == PY_LOCK_INTR and now_ns <= until_ns:
            with nogil:
                status = PyThread_acquire_lock_timed(self.held_lock, (until_ns - now_ns + 999) // 1000, True)
            if status == PY_LOCK_INTR:
                PyErr_CheckSignals()
                now_ns = monotonic_ns()
        if status == PY_LOCK_ACQUIRED:
            self.note_acquired()
        return status == PY_LOCK_ACQUIRED

    cdef inline void note_acquired(self) noexcept:
        lock(&self.pipe_lock)
        self.is_released = False
        unlock(&self.pipe_lock)

    cdef double sleep(self, double limit_s) except -1:
        """Return for how long it has slept. A signal ends the sleep early."""
        cdef double began_s = monotonic_ns() * 1e-9
        if is_main_thread():
            self.sleep_on_pipe(limit_s)
            PyErr_CheckSignals()
        else:
            self.acquire(limit_s)
        return monotonic_ns() * 1e-9 - began_s

    cdef int sleep_on_pipe(self, double limit_s) except -1:
        """Without a pipe it does not sleep, so the wait goes on in steps of CHECK_S."""
        cdef SignalPipe pipe = open_signal_pipe()
        if pipe is None:
            return 0
        self.set_pipe(pipe)
        try:
            PyErr_CheckSignals()        # of the signals that have arrived before the pipe
            if not self.is_woken:
                pipe.sleep(limit_s)
        finally:
            self.set_pipe(None)
            pipe.close(False)
        return 0

    cdef void set_pipe(self, SignalPipe pipe) noexcept:
        lock(&self.pipe_lock)
        self.pipe = pipe
        unlock(&self.pipe_lock)

    cdef bint wait_in_test(self, double left_s) except -1:
        """The test kit runs its loop during the wait of a Condition, which costs several times as much as a lock."""
        self.condition = threading.Condition()
        with self.condition:
            if left_s == INFINITY and not self.is_woken:
                self.condition.wait()
            while left_s > 0 and not self.is_woken:
                self.condition.wait(min(left_s, CHECK_S))
                left_s -= CHECK_S
        return self.is_woken


@cython.final
cdef class TaskWaiter:
    """``ThreadWaiter`` for a task."""
    cdef object loop
    cdef object step                    # the future that the task awaits
    cdef bint is_woken

    def __cinit__(self):
        self.loop = current_loop()
        self.step = self.loop.create_future()

    def wake(self, _=None):
        if running_loop() is self.loop:
            self.is_woken = True
            self._end_step()
        else:
            self.wake_soon()

    def wake_soon(self):
        """``wake`` for a signal handler."""
        try:
            self.loop.call_soon_threadsafe(self.wake)
        except RuntimeError:            # the loop is closed, so nobody waits
            pass

    cpdef _end_step(self):
        if not self.step.done():
            self.step.set_result(self.is_woken)

    async def wait(self, double left_s, check):
        """Without a ``check``, it only sleeps, and leaves signals to its loop."""
        cdef double step_s
        cdef SignalPipe pipe = None
        try:
            while left_s > 0 and not self.is_woken:
                step_s = left_s if check is None else min(left_s, CHECK_S)
                self.step = self.loop.create_future()
                timer = None if step_s == INFINITY else self.loop.call_later(step_s, self._end_step)
                try:
                    await self.step
                finally:
                    if timer is not None:
                        timer.cancel()
                left_s -= step_s
                if check is not None and not self.is_woken and not check() and left_s > 0:
                    check = None
                    pipe = hold_pipe_of(self.loop)
        finally:
            if pipe is not None:
                release_pipe(pipe)
        return self.is_woken


@cython.final
cdef class Turns:
    """Tells a task that publishes or reads in a loop when to yield."""
    cdef object virtual_clock           # None for a real loop, because the clock of uvloop stands still during a turn
    cdef double began_s, length_s
    cdef int calls_count

    def __cinit__(self, loop):
        self.length_s = constants.TASK_TURN_S
        if getattr(loop, "is_virtual", False):
            self.virtual_clock = loop.time
        self.begin()

    cdef inline double now_s(self) except? -1:
        if self.virtual_clock is not None:
            return self.virtual_clock()
        return monotonic_ns() * 1e-9

    cdef int begin(self) except -1:
        self.began_s = self.now_s()
        self.calls_count = 0
        return 0

    cdef inline bint is_over_at(self, double now_s) noexcept:
        self.calls_count += 1
        return self.calls_count >= TASK_TURN_CALLS_MAX or now_s - self.began_s >= self.length_s

    cpdef bint is_over(self) except -1:
        return self.is_over_at(self.now_s())

    async def pass_on(self, *, bint catch_up=False):
        """Yield. With ``catch_up``, do so after a long turn until the loop has read what has arrived meanwhile."""
        cdef bint is_stale = self.now_s() - self.began_s >= STALE_S
        cdef double until_s
        await asyncio.sleep(0)
        if catch_up and is_stale:
            until_s = self.now_s() + CATCH_UP_S_MAX
            while self.now_s() < until_s:
                self.begin()
                await asyncio.sleep(PROBE_S)
                if PROBE_S / 2 < self.now_s() - self.began_s < 3 * PROBE_S:     # on time, so the loop was idle
                    break
        self.begin()
