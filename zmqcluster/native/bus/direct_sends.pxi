# Direct sends: while the host thread's loop is idle, a caller sends its message, request or reply in its own thread.
#
#    publish, request, a reply ──the loop is idle, and the path is compiled──> the loop's own functions, in this thread
#                              └──otherwise──> the outbox
#
# This saves the wake of the loop, which would moreover wait for the GIL for as long as the caller computes.
#
# Invariant: a direct send does what the loop would do if it ran the outbox at this moment. An idle loop has no callback
# queued or running, so a direct send overtakes no earlier work, whichever thread has asked for that.
# Rule: a direct send runs no interpreted code, and keeps the GIL. So neither a callback of the loop nor a signal
# handler can see it half done. The functions ``has_compiled_*`` decide in advance whether a path is compiled. A call
# that turns out to be necessary on the way is *postponed*: the loop makes it before its next callback.
# tests/cluster/bus/test_direct_sends.py fails if a change of these paths breaks the rule.

cdef extern from "Python.h":
    int PyGC_Disable()
    int PyGC_Enable()

cdef enum:
    DIRECT_BYTES_MAX = 64 * 1024        # in all for one connection, so that nothing enters a SenderQueue
    ENVELOPE_BYTES_MAX = 4 * 1024       # without the payload: the names in a head have at most 256 characters each
    ARGUMENT_HEAD_BYTES_MAX = 5
    SERIES_PAUSE_NS_MAX = 100_000       # between two messages of a *series*
    DIRECT_SERIES_MAX = 8               # so many direct sends cost about as much as one batch of the outbox
    DIRECT_WAIT_US = 50

cdef Thread direct_sender = NULL        # the thread that is in a direct send
cdef bint was_collector_enabled = False
cdef object postponed_calls = collections.deque()       # each with its scheduler


cdef bint begin_direct_send(Scheduler scheduler) except -1:
    """Return whether this thread may use the node. Then ``end_direct_send`` must follow."""
    global direct_sender, was_collector_enabled
    if host_activity is None or host_activity.loop is not scheduler.loop or host_activity.has_callbacks():
        return False
    if direct_sender != NULL or postponed_calls or scheduler.turn_requested or scheduler.closing:
        return False
    was_collector_enabled = PyGC_Disable()      # a collection runs finalizers
    if not host_activity.is_between_callbacks():
        restore_collector()
        return False
    direct_sender = current_thread()
    defer_turn(scheduler)
    return True


cdef int end_direct_send(Scheduler scheduler, bint is_sent) except -1:
    """Send the frames, and wake the loop if a call was postponed."""
    global direct_sender
    cdef LoopActivity activity = host_activity
    activity.direct_sends_count += is_sent
    try:
        return send_without_turn(scheduler)
    finally:
        direct_sender = NULL
        restore_collector()
        if postponed_calls:
            activity.wake_loop()


cdef inline void restore_collector() noexcept:
    if was_collector_enabled:
        PyGC_Enable()


# --- postponed calls

cdef inline bint is_direct_sender() noexcept:
    return direct_sender == current_thread()


cdef int postpone(Scheduler scheduler, object function) except -1:
    """``scheduler`` is None for a function that needs no context."""
    postponed_calls.append((scheduler, function))
    return 0


def call_or_postpone(Scheduler scheduler not None, function):
    """Call ``function``, unless this is a direct send."""
    if is_direct_sender():
        postpone(scheduler, function)
    else:
        function()


cdef int finish_direct_send() except -1:
    """On the loop, before a callback. It has to wait only if the rule was broken, as by the ``repr`` of an error."""
    while direct_sender != NULL:
        with nogil:
            usleep(DIRECT_WAIT_US)
    while postponed_calls:
        scheduler, function = postponed_calls.popleft()
        if scheduler is None:
            function()
            continue
        try:
            PyContext_Copy((<Scheduler>scheduler).context).run(function)
        except Exception as error:
            (<Scheduler>scheduler).report_error("zmqcluster: a call after a direct send failed", error)
    return 0


cdef int forget_direct_sends() except -1:
    """In a forked child."""
    global direct_sender
    direct_sender = NULL
    postponed_calls.clear()
    return 0


# --- what all three kinds need

cdef bint takes_direct_send(PeerConnection connection) except -1:
    """Whether a short envelope would leave at once, through compiled code."""
    if connection is None or not is_flowing(connection) or not may_send(connection):
        return False
    return connection.out.used <= HEADER_BYTES and connection.frame_sender.is_compiled


# --- messages

cdef inline bint may_publish_directly(BaseOutbox outbox, Delivery message) noexcept:
    """Count a message of another thread. A long series needs the outbox, which batches it.

    The first messages of a series do not show its length, so they follow the length of the last series.
    """
    if FREE_THREADED:
        return False
    if message.time_ns - outbox.published_ns > SERIES_PAUSE_NS_MAX:
        outbox.was_series_long = outbox.series_length > DIRECT_SERIES_MAX
        outbox.series_length = 0
    outbox.published_ns = message.time_ns
    outbox.series_length += 1
    return outbox.series_length <= DIRECT_SERIES_MAX and not outbox.was_series_long


cdef bint publish_directly(BaseOutbox outbox, Delivery message, bint must_book, object queue) except -1:
    """Return whether the message is sent. A message that need not book has been admitted: see admission.pxi."""
    cdef Scheduler scheduler = outbox.scheduler
    cdef Histories histories = outbox.routes.histories
    cdef bint is_sent = False
    if host_activity is None or host_activity.loop is not scheduler.loop:
        return False
    if clock_s(scheduler) >= histories.next_check_s:    # it is interpreted, so ``stamp_message`` must not find it due
        measure_sleep(histories, clock_s(scheduler))
    if not begin_direct_send(scheduler):
        return False
    try:
        now_s = clock_s(scheduler)
        if now_s < histories.next_check_s and is_drained(outbox) and has_compiled_route(outbox.routes, message):
            if not must_book:
                is_sent = route_at_once(outbox, message, now_s, False)
            elif is_unlocked(gate_of(outbox, message, queue)):
                is_sent = route_booked_at_once(outbox, message, queue, now_s)
    finally:
        end_direct_send(scheduler, is_sent)
    outbox.published_ns = wall_clock_ns()               # the send is no pause of the series
    return is_sent


cdef inline bint is_unlocked(Gate gate) noexcept:
    """A wait for its lock would give up the GIL."""
    return gate is not None and gate.table.lock.owner == NULL


# --- requests

cdef bint request_directly(RequestRoute route, PendingRequest request) except -1:
    """Return whether the request has started. Concurrent requests need the outbox, which batches them."""
    if route is None or len(route.open_requests) > 1 or not begin_direct_send(route.outbox.scheduler):
        return False
    cdef bint is_sent = False
    try:
        balancer = route.balancers.get(request.name)
        if is_drained(route.outbox) and has_compiled_start(request) and has_compiled_choice(<Balancer>balancer):
            request.start(<Balancer>balancer)
            is_sent = True
    finally:
        end_direct_send(route.outbox.scheduler, is_sent)
    return is_sent


cdef bint has_compiled_start(PendingRequest request) except -1:
    """Whether it is short, is not traced, and has time left."""
    if request.span is not None or tracer is not None:
        return False
    timeout_s = request.timeout_s
    if timeout_s is not None and not (type(timeout_s) in (float, int) and 0.001 <= timeout_s < SLEEP_S_MAX):
        return False
    cdef size_t size_bytes = ENVELOPE_BYTES_MAX
    for argument in request.arguments:
        size_bytes += ARGUMENT_HEAD_BYTES_MAX
        if type(argument) is bytes:
            size_bytes += len(<bytes>argument)
            continue
        for name in <tuple?>argument:
            if type(name) is not str:   # the encoder would run Python code for a subclass
                return False
            size_bytes += 4 * len(<str>name) + ARGUMENT_HEAD_BYTES_MAX
    return size_bytes <= DIRECT_BYTES_MAX


cdef bint has_compiled_choice(Balancer balancer) except -1:
    """Whether it has one instance, on another node that keeps up. Among several, the loop has to await a probe."""
    if balancer is None or not balancer.has_current_instances() or len(balancer.instances) != 1:
        return False
    cdef Scheduler scheduler = balancer.scheduler
    if balancer.in_line_count > 0 or scheduler.debug:
        return False
    if scheduler.last_connection is not None and scheduler.last_connection.status == CONNECTION_DOWN:
        return False                    # ``connection_for`` would free it, which could run a finalizer
    cdef Pid pid = (<InstanceLoad>balancer.instances[0]).pid
    cdef PeerConnection connection = scheduler.connections.get(pid.node)
    return takes_direct_send(connection) and connection.pressures is None and not connection.is_other_incarnation(pid)


# --- replies

def reply_directly(Call call not None, outcome):
    """In a thread of a service: return whether the reply is sent."""
    if type(outcome) is not bytes or len(outcome) + ENVELOPE_BYTES_MAX > DIRECT_BYTES_MAX:
        return False
    if not begin_direct_send(call.scheduler):
        return False
    cdef bint is_sent = False
    try:
        if has_compiled_reply(call) and (call.stream is None or call.stream.has_short_rest()):
            call.reply_with(outcome)
            is_sent = True
    finally:
        end_direct_send(call.scheduler, is_sent)
    return is_sent


cdef inline bint has_compiled_reply(Call call) except -1:
    """Whether it has come from another node, and its instance is neither stopping nor gone."""
    if not call.incoming or call.state != OPEN or call.callee is None or call.callee.exiting:
        return False
    return not call.callee.flags & HAS_STOPPER and takes_direct_send(call.connection)


# === the activity of the loop
#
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
