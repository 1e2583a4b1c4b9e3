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
