# The activity of the host thread's loop: whether it runs a callback, and whether one is queued.
#
#    loop.call_soon(function) ──> WatchedCallback ──> the loop's queue ──> function() ──> the late wakes
#
# No event loop has a public way to tell either. The host thread owns its loop, so it routes the methods that take a
# callback through a LoopActivity, which counts. The GIL guards the counts, so a free-threaded Python has none of this.
#
# A *late wake* is the wake of a thread that is put off until the end of the loop's callback, and is made without the
# GIL. A thread that is woken while its waker holds the GIL only falls asleep again.
# Rule: wakes are put off only while the package's own code runs, because the program's code may block.

cdef extern from "Python.h":
    ctypedef struct PyThreadState:
        pass
    PyThreadState* PyThreadState_Get()
    PyFrameObject* PyThreadState_GetFrame(PyThreadState*)
    bint Py_IsInitialized()

cdef tuple SCHEDULING_METHODS = (
    "call_soon", "call_soon_threadsafe", "call_later", "call_at", "add_reader", "add_writer",
)

cdef LoopActivity host_activity = None
cdef Thread collecting_thread = NULL    # the host thread, while it puts wakes off
cdef list late_wakes = []               # the ThreadWaiters whose locks are still to be released


@cython.final
cdef class LoopActivity:
    """Watches ``loop`` during a ``with`` block, which must begin in the loop's thread before anything uses the loop.

    Args:
        idle_code: the code of the innermost interpreted function of the loop's thread while the loop sleeps.
    """
    cdef object loop
    cdef object idle_code
    cdef Thread thread
    cdef PyThreadState* thread_state
    cdef unsigned int forks_count       # of the process that has this thread
    cdef object loop_call_soon, loop_call_soon_threadsafe, loop_call_later, loop_call_at
    cdef object loop_add_reader, loop_add_writer
    cdef Py_ssize_t queued_count        # of the callbacks of ``call_soon`` and ``call_soon_threadsafe``
    cdef Py_ssize_t running_count       # more than one in a nested loop
    cdef bint is_waking                 # it has given up the GIL for a late wake
    cdef readonly uint64_t direct_sends_count

    def __init__(self, loop, idle_code):
        self.loop = loop
        self.idle_code = idle_code
        self.loop_call_soon = loop.call_soon
        self.loop_call_soon_threadsafe = loop.call_soon_threadsafe
        self.loop_call_later = loop.call_later
        self.loop_call_at = loop.call_at
        self.loop_add_reader = loop.add_reader
        self.loop_add_writer = loop.add_writer

    def __enter__(self):
        global host_activity
        if not FREE_THREADED and not self.loop.get_debug():     # the debug mode inspects and names each callback
            for name in SCHEDULING_METHODS:
                setattr(self.loop, name, getattr(self, name))
            self.thread = current_thread()
            self.thread_state = PyThreadState_Get()
            self.forks_count = forks_count
            host_activity = self
        return self

    def __exit__(self, *error):
        global host_activity
        if host_activity is self:
            finish_direct_send()
            host_activity = None
        if self.thread != NULL:
            for name in SCHEDULING_METHODS:
                delattr(self.loop, name)

    @property
    def is_in_direct_send(self):
        return is_direct_sender()

    def call_soon(self, callback, *arguments, context=None):
        """A direct send gets no handle."""
        if is_direct_sender():
            postpone(None, partial(self.loop_call_soon, self.queued(callback, arguments), context=context))
            return None
        return self.loop_call_soon(self.queued(callback, arguments), context=context)

    def call_soon_threadsafe(self, callback, *arguments, context=None):
        return self.loop_call_soon_threadsafe(self.queued(callback, arguments), context=context)

    def call_later(self, delay, callback, *arguments, context=None):
        return self.loop_call_later(delay, self.watched(callback, arguments), context=context)

    def call_at(self, when, callback, *arguments, context=None):
        return self.loop_call_at(when, self.watched(callback, arguments), context=context)

    def add_reader(self, fd, callback, *arguments):
        return self.loop_add_reader(fd, self.watched(callback, arguments))

    def add_writer(self, fd, callback, *arguments):
        return self.loop_add_writer(fd, self.watched(callback, arguments))

    cdef inline WatchedCallback watched(self, object function, tuple arguments):
        cdef WatchedCallback callback = WatchedCallback.__new__(WatchedCallback)
        callback.activity = self
        callback.function = function
        callback.arguments = arguments
        return callback

    cdef inline WatchedCallback queued(self, object function, tuple arguments):
        cdef WatchedCallback callback = self.watched(function, arguments)
        callback.is_queued = True
        self.queued_count += 1
        return callback

    cdef inline bint has_callbacks(self) noexcept:
        return self.queued_count > 0 or self.running_count > 0

    cdef bint is_between_callbacks(self) except -1:
        """In another thread, while the collector is off. Transports call their protocols without a watched method."""
        if self.forks_count != forks_count or not Py_IsInitialized():       # the state of the thread is freed
            return False
        if self.is_waking:
            return True
        cdef PyFrameObject* frame = PyThreadState_GetFrame(self.thread_state)
        if frame == NULL:
            return False
        cdef bint is_idle = code_of_frame(frame) is self.idle_code and self.thread != current_thread()
        Py_XDECREF(<PyObject*>frame)
        return is_idle

    cdef int wake_loop(self) except -1:
        """Let it run a callback that does nothing."""
        try:
            self.call_soon_threadsafe(tuple)
        except RuntimeError:
            if not self.loop.is_closed():
                raise
        except BaseException:           # such as Ctrl-C
            self.call_soon_threadsafe(tuple)
            raise
        return 0


@cython.final
@cython.no_gc_clear                     # ``__dealloc__`` needs the activity
cdef class WatchedCallback:
    cdef LoopActivity activity
    cdef object function
    cdef tuple arguments
    cdef bint is_queued

    def __dealloc__(self):
        self.leave_queue()              # a loop drops a callback that is cancelled

    def __call__(self):
        self.activity.running_count += 1
        self.leave_queue()
        try:
            if self.activity is host_activity:
                finish_direct_send()
            self.function(*self.arguments)
        finally:
            self.activity.running_count -= 1
            if late_wakes:
                make_last_wakes(self.activity)

    def __repr__(self):
        """The loop logs this if the callback raises."""
        return repr(self.function)

    cdef inline void leave_queue(self) noexcept:
        if self.is_queued:
            self.is_queued = False
            self.activity.queued_count -= 1


cdef void forget_host_activity() noexcept:
    """In a forked child, where a new thread may get the address of the parent's host thread."""
    global host_activity, collecting_thread, late_wakes
    host_activity = None
    collecting_thread = NULL
    late_wakes = []


# --- late wakes

cdef inline void begin_collecting_wakes() noexcept:
    """Put the wakes of this thread off, if it is in a watched callback."""
    global collecting_thread
    if host_activity is not None and host_activity.running_count > 0 and host_activity.thread == current_thread():
        collecting_thread = current_thread()


cdef inline void end_collecting_wakes() noexcept:
    global collecting_thread
    if collecting_thread == current_thread():
        collecting_thread = NULL


cdef int make_late_wakes() except -1:
    """The program's code is about to run."""
    end_collecting_wakes()
    for waiter in late_wakes:
        PyThread_release_lock((<ThreadWaiter>waiter).held_lock)
    late_wakes.clear()
    return 0


cdef int make_last_wakes(LoopActivity activity) except -1:
    """A callback has ended. If more are queued, the loop keeps the GIL: it might not get it back for milliseconds."""
    if activity.has_callbacks():
        return make_late_wakes()
    cdef ThreadWaiter last = late_wakes.pop()
    make_late_wakes()
    activity.is_waking = True
    with nogil:
        PyThread_release_lock(last.held_lock)
    activity.is_waking = False
    return 0
