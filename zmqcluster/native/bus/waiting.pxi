# How the threads and tasks of a program wait: for a lock, for a signal, and for the node's loop.

# === the lock
#
# A reentrant lock for short sections, which the core takes without a call into the interpreter.
#
# A thread that finds it taken gives up the GIL, and tries again when it has that back. If the lock were handed to a
# waiting thread instead, that one would hold it while it waits for the GIL, and from then on the two threads would
# alternate at every message. Compiled code keeps the GIL, so with the GIL a thread seldom finds it taken.

from posix.unistd cimport usleep

cdef extern from "<sched.h>" nogil:
    """
    #ifdef Py_GIL_DISABLED
    #define zc_take(owner, thread) __sync_bool_compare_and_swap(owner, NULL, thread)
    #else
    #define zc_take(owner, thread) (*(owner) == NULL && (*(owner) = (thread), 1))
    #endif
    #define zc_owner(owner) __atomic_load_n(owner, __ATOMIC_RELAXED)
    #define zc_give_up(owner) __atomic_store_n(owner, NULL, __ATOMIC_RELEASE)
    """
    Thread zc_owner(Thread* owner)
    bint zc_take(Thread* owner, Thread thread)
    void zc_give_up(Thread* owner)
    int sched_yield()

cdef enum:
    LOCK_YIELDS_MAX = 16                # then a waiting thread sleeps between its tries
    LOCK_SLEEP_US = 50


@cython.final
cdef class ReentrantLock:
    cdef Thread owner                   # the thread that holds it, or NULL
    cdef unsigned long depth

    cdef inline void acquire(self) noexcept:
        if zc_owner(&self.owner) != current_thread() and not zc_take(&self.owner, current_thread()):
            wait_for_lock(self)
        self.depth += 1

    cdef inline void release(self) noexcept:
        self.depth -= 1
        if self.depth == 0:
            zc_give_up(&self.owner)

    def __enter__(self):
        self.acquire()

    def __exit__(self, *error):
        self.release()


cdef void wait_for_lock(ReentrantLock taken) noexcept:
    cdef unsigned long tries_count = 0
    while not zc_take(&taken.owner, current_thread()):
        tries_count += 1
        with nogil:
            if tries_count <= LOCK_YIELDS_MAX:
                sched_yield()
            else:
                usleep(LOCK_SLEEP_US)


# === the signal pipe
#
# Wakes the sleeping main thread when a signal handler is due.
#
# Python runs signal handlers only in the main thread. That is not interrupted if the kernel gives the signal to another
# thread, as it may after Ctrl-Z, or if the signal arrives just before the sleep. But Python writes the number of each
# signal to its wake-up descriptor, so a long wait makes that a pipe, and sleeps on it.
#
# This is compiled because a handler, which may raise, must not run while the descriptor is being replaced.

from cpython.exc cimport PyErr_CheckSignals
from posix.unistd cimport close as close_fd, read as read_fd, write as write_fd

import os

from zmqcluster.support.forks import reset_in_child
from signal import set_wakeup_fd

cdef extern from "poll.h" nogil:
    struct pollfd:
        int fd
        short events
    int poll_fds "poll"(pollfd*, unsigned long, int)
    enum: POLLIN

cdef list OPEN_PIPES = []               # the newest is last
cdef list SPARE_FDS = []                # the ends of pipes that the program knows, and may restore at any time


@cython.final
cdef class SignalPipe:
    """Python's wake-up descriptor until ``close``. The descriptor that it has replaced still gets each signal."""
    cdef int reading_fd, writing_fd, replaced_fd
    cdef bint is_known_to_program       # then it is never closed, or its number could become that of a socket
    cdef Thread thread
    cdef object loop                    # that reads it, or None
    cdef Py_ssize_t tasks_count         # of that loop, which need it

    cdef void wake(self) noexcept:
        """In any thread. No signal has the number 0."""
        cdef char zero = 0
        if self.writing_fd >= 0 and write_fd(self.writing_fd, &zero, 1) < 0:
            pass                        # it is full, so the sleep ends anyway

    cdef void sleep(self, double limit_s) noexcept:
        cdef pollfd readable
        readable.fd = self.reading_fd
        readable.events = POLLIN
        with nogil:
            poll_fds(&readable, 1, <int>(limit_s * 1000) + 1)

    cpdef drain(self):
        cdef char number
        while read_fd(self.reading_fd, &number, 1) == 1:
            if number != 0 and self.replaced_fd >= 0 and write_fd(self.replaced_fd, &number, 1) < 0:
                pass                    # it is full, so its reader wakes anyway

    cdef int close(self, bint is_inherited) except -1:
        if self.writing_fd < 0:
            return 0
        cdef int current_fd = replace_wakeup_fd(self.writing_fd)    # Python has no function that only reads it
        if current_fd != self.writing_fd:                           # the program has set another one meanwhile
            self.is_known_to_program = True
            self.replaced_fd = current_fd
        replace_wakeup_fd(self.replaced_fd)
        if not is_inherited:
            self.drain()
        OPEN_PIPES.remove(self)
        if not self.is_known_to_program:
            close_fd(self.reading_fd)
            close_fd(self.writing_fd)
        elif not is_inherited:
            SPARE_FDS.append((self.reading_fd, self.writing_fd))
        self.reading_fd = self.writing_fd = -1
        return 0


cdef int replace_wakeup_fd(int fd) except -2:
    """Return the descriptor that ``fd`` replaces."""
    try:
        return set_wakeup_fd(fd, warn_on_full_buffer=False)
    except (OSError, ValueError):       # the program has closed it
        return set_wakeup_fd(-1)


cdef bint is_main_thread() except -1:
    return threading.current_thread() is threading.main_thread()


cdef SignalPipe open_signal_pipe():
    """In the main thread. Return None if the process has no free descriptor, or this interpreter gets no signals."""
    cdef SignalPipe pipe = SignalPipe.__new__(SignalPipe)
    pipe.is_known_to_program = len(SPARE_FDS) > 0
    try:
        pipe.reading_fd, pipe.writing_fd = SPARE_FDS.pop() if SPARE_FDS else os.pipe()
    except OSError:
        return None
    try:
        os.set_blocking(pipe.reading_fd, False)
        os.set_blocking(pipe.writing_fd, False)
        pipe.replaced_fd = set_wakeup_fd(pipe.writing_fd, warn_on_full_buffer=False)
    except (OSError, ValueError):
        close_fd(pipe.reading_fd)
        close_fd(pipe.writing_fd)
        return None
    if pipe.replaced_fd == pipe.writing_fd:     # the program has restored it
        pipe.replaced_fd = -1
    pipe.thread = current_thread()
    OPEN_PIPES.append(pipe)
    return pipe


def _close_inherited_pipes():
    """Otherwise the signals of a child would reach its parent."""
    cdef SignalPipe pipe
    for pipe in list(reversed(OPEN_PIPES)):
        pipe.close(True)
    SPARE_FDS.clear()


reset_in_child(_close_inherited_pipes)


# --- for tasks

cdef SignalPipe hold_pipe_of(object loop):
    """Return the pipe that the waiting tasks of the running loop share, or None if that loop needs none."""
    cdef SignalPipe pipe
    if not is_main_thread():
        return None
    for pipe in OPEN_PIPES:
        if pipe.loop is loop:
            pipe.tasks_count += 1
            return pipe
    pipe = open_signal_pipe()
    if pipe is None:
        return None
    if pipe.replaced_fd >= 0:           # the loop has its own: uvloop always, and asyncio after ``add_signal_handler``
        pipe.close(False)
        return None
    try:
        loop.add_reader(pipe.reading_fd, pipe.drain)
    except BaseException:
        pipe.close(False)
        raise
    pipe.loop = loop
    pipe.tasks_count = 1
    return pipe


cdef int release_pipe(SignalPipe pipe) except -1:
    """The garbage collector may end a task in any thread, but only the main thread can restore the descriptor."""
    pipe.tasks_count -= 1
    if pipe.tasks_count == 0 and pipe.writing_fd >= 0 and pipe.thread == current_thread():
        try:
            pipe.loop.remove_reader(pipe.reading_fd)
        finally:
            pipe.close(False)
    return 0


# === waiters and turns
#
# Waits of threads and tasks for the node's loop, and fairness for a task that never has to wait.
#
#    a wait ──CHECK_S──> check() ──False──> it sleeps until it is woken, its time is over, or a signal handler is due
#      ^                   └──True: the loop may be closed without notice──┐
#      └───────────────────────────────────────────────────────────────────┘
#
# Most waits end before the first check, and are spared the system calls of the signal pipe.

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
        if collecting_thread == current_thread():       # see direct_sends.pxi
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
