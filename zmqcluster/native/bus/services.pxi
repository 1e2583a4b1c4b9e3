# One instance of a service: the queue of its requests, and the calls of its function.

# === the queue
#
# The requests of one instance of a service. The node's loop adds them, and the instance's tasks and threads take them.
#
#    add ──> waiting ──release──> may be taken ──take──> running ──finish──> gone
#               └── it is abandoned, or its reply has no room ──> the call fails, and did not run
#
# A request is *abandoned* when its deadline has passed, or its caller has withdrawn it or is lost.
# Invariants: a request leaves the waiting ones exactly once. At most ``concurrency`` are running.
# Rule: a request is released only after the turn in which it has arrived, so that it does not overtake messages.

from cpython.pythread cimport PyThread_get_thread_ident

cdef Py_ssize_t ARGUMENT_OVERHEAD_BYTES = 48    # the memory of an argument beside its content
cdef double DURATION_SMOOTHING = 0.25           # the weight of the latest request in the mean duration
cdef double LINGER_S = 0.05                     # then a thread without a request returns to its pool
cdef double EXPIRY_S_MIN = 0.02                 # between two searches for expired requests
cdef double REQUEST_S_MIN = 0.0001              # the limit of the first bucket of durations; each next is twice as long

cdef enum:
    REQUEST_BUCKETS_COUNT = 23                  # the last one has no limit

REQUEST_DURATIONS_S = tuple([REQUEST_S_MIN * 2 ** bucket for bucket in range(REQUEST_BUCKETS_COUNT - 1)])


@cython.final
cdef class QueuedRequest:
    cdef readonly Call caller
    cdef readonly str sender            # the caller's node; None for this one
    cdef readonly tuple arguments
    cdef readonly tuple keywords        # the names of the last arguments; None if all are positional
    cdef readonly StreamWriter writer   # None, unless it asks for a stream
    cdef readonly bint is_abandoned     # as far as a sweep has found
    cdef bint is_withdrawn              # the same, also if its function is not cancelled for that
    cdef readonly object span           # of its function, if the program traces
    cdef uint64_t number
    cdef Py_ssize_t size_bytes
    cdef readonly double arrived_s
    cdef readonly double deadline_s
    cdef readonly double began_s
    cdef readonly object thread         # the ident of the one that calls a plain function, for tools/monitoring/traffic

    @property
    def time_left_s(self):
        """The seconds from its beginning until its deadline, or None."""
        return None if self.deadline_s == INFINITY else self.deadline_s - self.began_s

    def has_caller(self):
        """In any thread: return whether its caller has neither withdrawn it nor been lost."""
        return not (self.is_withdrawn or is_cancelled_or_lost(self.caller))

    def begin_in_thread(self):
        """The current thread is about to call its function."""
        self.thread = <unsigned long>PyThread_get_thread_ident()


cdef inline bint is_cancelled_or_lost(Call call) noexcept:
    """In any thread. Of a call from another node, only a withdrawal says that it is cancelled."""
    cdef PeerConnection connection = call.connection
    return call.state != OPEN or (connection is not None and connection.status != UP)


cdef inline bint lacks_room_for_result(Call call) except -1:
    """In any thread. Deferred replies count only for a service, because a Bus sends a refused request again.

    Any other caller would get an error although it reads as fast as it can.
    """
    if not call.incoming or call.connection is None:
        return False
    cdef uint64_t waiting_bytes = call.connection.queued_bytes + call.connection.deferred_reply_bytes
    return waiting_bytes > QUEUED_BYTES_MAX or lacks_room_for_reply(call)


@cython.final
cdef class ServiceQueue(Runnable):
    """``take``, ``take_or_linger``, ``finish`` and ``len`` are for any thread, and the others for the node's loop.

    Args:
        on_released: called on the loop when further requests may be taken.
        call_on_loop: lets the loop call a function with arguments, from any thread.
        on_abandoned: None, or called on the loop with a request that is abandoned while it runs. A stream is closed
            instead.
    """
    cdef str name
    cdef Py_ssize_t concurrency
    cdef Py_ssize_t waiting_max
    cdef Py_ssize_t waiting_bytes_max
    cdef object on_released
    cdef object call_on_loop
    cdef object on_abandoned
    cdef set withdrawn                  # the connection and the number of each such call, until ``release`` sweeps
    cdef bint is_releasing              # the loop will call ``release``
    cdef double expiry_s                # the deadline for which the timer is set

    cdef ReentrantLock lock             # for the following fields
    cdef object waiting                 # a deque
    cdef dict running                   # the oldest first
    cdef ThreadWaiter lingering         # of the thread that waits for ``hand_over``, or None
    cdef QueuedRequest handed_over      # to that thread
    cdef Py_ssize_t waiting_bytes
    cdef uint64_t added_count
    cdef uint64_t released_count
    cdef readonly bint has_finished_any
    cdef readonly double mean_s         # how long the function has run lately
    cdef readonly double longest_s      # and at most
    cdef uint64_t buckets[REQUEST_BUCKETS_COUNT]    # the finished requests, by the time since their arrival
    cdef double total_s                 # the sum of those times

    def __cinit__(self, Scheduler scheduler not None, str name not None, concurrency, *, waiting_max,
                  waiting_bytes_max, on_released, call_on_loop, on_abandoned):
        self.scheduler = scheduler
        self.name = name
        self.concurrency = min(concurrency, sys.maxsize)
        self.waiting_max = waiting_max
        self.waiting_bytes_max = waiting_bytes_max
        self.on_released = on_released
        self.call_on_loop = call_on_loop
        self.on_abandoned = on_abandoned
        self.withdrawn = set()
        self.expiry_s = INFINITY
        self.lock = ReentrantLock()
        self.waiting = collections.deque()
        self.running = {}

    def __dealloc__(self):
        disarm(self)

    def __len__(self):
        """The number of waiting requests."""
        return len(self.waiting)

    def add(self, Call caller not None, bint is_stream=False):
        """Queue a call, or fail it with Overloaded. Return False if it is no request: a tuple of encoded arguments.

        That for a stream has STREAM before them. The names of keyword arguments follow them.
        """
        if type(caller.request) is not tuple:
            return False
        cdef QueuedRequest request = QueuedRequest.__new__(QueuedRequest)
        cdef double now_s = clock_s(self.scheduler)
        request.arrived_s = now_s
        request.caller = caller
        if caller.connection is not None:
            request.sender = caller.connection.node
        request.arguments = (<tuple>caller.request)[1:] if is_stream else <tuple>caller.request
        cdef Py_ssize_t last = len(request.arguments) - 1
        if last >= 0 and type(request.arguments[last]) is tuple:
            request.keywords = request.arguments[last]
            request.arguments = request.arguments[:last]
            if not 0 < len(request.keywords) <= len(request.arguments):
                return False
            for name in request.keywords:
                if not isinstance(name, str):
                    return False
                request.size_bytes += len(name) + ARGUMENT_OVERHEAD_BYTES
        for argument in request.arguments:
            if type(argument) is bytes:
                request.size_bytes += len(<bytes>argument) + ARGUMENT_OVERHEAD_BYTES
            else:
                return False
        request.deadline_s = INFINITY
        if has_deadline(caller):
            request.deadline_s = min(deadline_s(caller), now_s + caller.timeout_s)
        if is_stream:
            request.writer = open_stream(caller)
        if not self.append(request):
            left_s = max(0.0, request.deadline_s - now_s) if has_deadline(caller) else None
            caller.fail(Overloaded(self.name, left_s, len(self.waiting), "its queue is full"))
            return True
        if request.deadline_s + EXPIRY_S_MIN < self.expiry_s:
            self.expire_at(request.deadline_s)
        self.release_soon()
        return True

    cdef inline int release_soon(self) except -1:
        if not self.is_releasing:
            self.is_releasing = True
            self.scheduler.call_soon(self.release, context=PyContext_Copy(self.scheduler.context))
        return 0

    cdef bint append(self, QueuedRequest request) except -1:
        """Return False if there is no room. A request that can begin at once does not count for the bounds."""
        cdef Py_ssize_t ahead_count
        self.lock.acquire()
        try:
            ahead_count = len(self.running) + len(self.waiting) - self.concurrency
            if ahead_count >= self.waiting_max or self.waiting_bytes >= self.waiting_bytes_max:
                return False
            if ahead_count < 0:
                request.size_bytes = 0
            self.waiting_bytes += request.size_bytes
            self.added_count += 1
            request.number = self.added_count
            self.waiting.append(request)
            return True
        finally:
            self.lock.release()

    def release(self):
        """Let the requests that were added until now be taken."""
        self.is_releasing = False
        if self.withdrawn:
            self.sweep()
        with self.lock:
            self.released_count = self.added_count
        self.on_released()

    cpdef QueuedRequest take(self):
        """Return the next request that may begin now, or None."""
        cdef QueuedRequest request
        self.lock.acquire()
        try:
            while self.may_begin_next():
                request = self.waiting.popleft()
                self.waiting_bytes -= request.size_bytes
                request.began_s = clock_s(self.scheduler)
                if request.began_s >= request.deadline_s or is_cancelled_or_lost(request.caller):
                    self.call_on_loop(self.time_out, request.caller)
                elif lacks_room_for_result(request.caller):
                    self.call_on_loop(Call.refuse_as_busy, request.caller)
                else:
                    self.running[request] = None
                    return request
            return None
        finally:
            self.lock.release()

    def take_or_linger(self):
        """``take`` for a thread of the pool. If the instance is idle, the thread waits briefly for ``hand_over``."""
        cdef QueuedRequest request = self.take()
        if request is not None:
            return request
        cdef ThreadWaiter waiter = ThreadWaiter.__new__(ThreadWaiter)
        with self.lock:
            if self.lingering is not None or self.running:      # a running request may wait in the pool for this thread
                return None
            self.lingering = waiter
        waiter.acquire(LINGER_S)
        with self.lock:
            request = self.handed_over
            self.lingering = self.handed_over = None
        return request

    def hand_over(self, QueuedRequest request not None):
        """Return whether a lingering thread has got the request. Unlike the pool, this can use a late wake."""
        with self.lock:
            waiter = self.lingering
            if waiter is None or self.handed_over is not None:
                return False
            self.handed_over = request
        begin_collecting_wakes()
        try:
            waiter.wake()
        finally:
            end_collecting_wakes()
        return True

    cdef inline bint may_begin_next(self) except -1:
        if len(self.running) >= self.concurrency or len(self.waiting) == 0:
            return False
        return (<QueuedRequest>self.waiting[0]).number <= self.released_count

    cpdef finish(self, QueuedRequest request):
        cdef double duration_s = clock_s(self.scheduler) - request.began_s
        self.lock.acquire()
        try:
            del self.running[request]
            self.has_finished_any = True
            self.mean_s += DURATION_SMOOTHING * (duration_s - self.mean_s)
            self.longest_s = max(self.longest_s, duration_s)
            self.count_duration(request.began_s - request.arrived_s + duration_s)
        finally:
            self.lock.release()

    cdef inline void count_duration(self, double duration_s) noexcept:
        cdef double limit_s = REQUEST_S_MIN
        cdef int bucket = 0
        while duration_s > limit_s and bucket < REQUEST_BUCKETS_COUNT - 1:
            limit_s *= 2
            bucket += 1
        self.buckets[bucket] += 1
        self.total_s += duration_s

    def durations(self):
        """In any thread: return the finished requests in the buckets of REQUEST_DURATIONS_S, and their seconds."""
        with self.lock:
            return counts_of(self.buckets, REQUEST_BUCKETS_COUNT), self.total_s

    def running_requests(self):
        """In any thread: return those that have begun, the oldest first."""
        with self.lock:
            return list(self.running)

    def longest_wait_s(self):
        """Return for how long the oldest request has waited, or 0 if it lacks no task or thread."""
        with self.lock:
            if len(self.running) < self.concurrency or len(self.waiting) == 0:
                return 0.0
            return clock_s(self.scheduler) - (<QueuedRequest>self.waiting[0]).arrived_s

    def load(self):
        """Return the answer to a probe: the requests that run or wait, the concurrency, and the duration of one."""
        cdef QueuedRequest newest
        with self.lock:
            duration_s = self.mean_s
            if self.running:    # if even the newest request is old, the function is blocked, however fast it used to be
                newest = next(reversed(self.running))
                duration_s = max(duration_s, clock_s(self.scheduler) - newest.began_s)
            return len(self.running) + len(self.waiting), self.concurrency, duration_s

    def clear(self):
        """Remove the waiting requests, and return their calls."""
        return self.remove_due(INFINITY)

    # --- abandoned requests

    def withdraw(self, Call withdrawal not None, uint64_t number):
        """The sender of ``withdrawal`` has cancelled its call ``number``. One sweep serves all those of a turn."""
        self.withdrawn.add((withdrawal.connection, number))
        self.release_soon()

    cpdef sweep(self):
        """Remove the abandoned requests that wait, and report those that run."""
        cdef double now_s = clock_s(self.scheduler)
        cdef QueuedRequest request
        cdef Call call
        for caller in self.remove_due(now_s):
            self.time_out(caller)
        if self.withdrawn:
            for request in self.running_requests():
                call = request.caller
                request.is_withdrawn |= call.incoming and (call.connection, call.number) in self.withdrawn
        for request in self.running_requests():
            if request.writer is not None and not request.has_caller():
                request.writer.cut_off(False)
        if self.on_abandoned is not None:
            with self.lock:
                running = [request for request in self.running if not request.is_abandoned and request.writer is None]
            for request in running:
                if self.is_due(request, now_s):
                    request.is_abandoned = True
                    self.on_abandoned(request)
                elif request.deadline_s < self.expiry_s:
                    self.expire_at(request.deadline_s)
        self.withdrawn.clear()

    cdef inline bint is_due(self, QueuedRequest request, double until_s) except -1:
        """Whether it is abandoned by ``until_s``."""
        cdef Call call = request.caller
        if request.deadline_s <= until_s or is_cancelled_or_lost(call):
            return True
        return call.incoming and len(self.withdrawn) > 0 and (call.connection, call.number) in self.withdrawn

    def time_out(self, Call caller not None):
        caller.fail(CallTimeout(self.name, 0.0))

    cdef int on_timer(self) except -1:
        self.sweep()
        return 0

    cdef list remove_due(self, double until_s):
        """Remove the waiting requests that are abandoned by ``until_s``, and return their calls."""
        cdef QueuedRequest request
        cdef list callers = []
        cdef double next_deadline_s = INFINITY
        with self.lock:
            for _ in range(len(self.waiting)):
                request = self.waiting.popleft()
                if self.is_due(request, until_s):
                    self.waiting_bytes -= request.size_bytes
                    callers.append(request.caller)
                else:
                    next_deadline_s = min(next_deadline_s, request.deadline_s)
                    self.waiting.append(request)
        self.expire_at(next_deadline_s)
        return callers

    cdef int expire_at(self, double until_s) except -1:
        self.expiry_s = until_s
        if until_s == INFINITY:
            disarm(self)
            return 0
        return arm(self, max(until_s - clock_s(self.scheduler), EXPIRY_S_MIN))


# === the calls
#
# Calls the function of a service: one call with encoded arguments, and a task that makes one after another.
#
# Invariant: whatever decoding, the function or encoding raises, also SystemExit or CancelledError, becomes an outcome.
# Rule: a request's span stays the current one. A thread drops its context afterwards, and a task ends.

import concurrent.futures

from zmqcluster.native.codec import encode_result

cdef type CONCURRENT_FUTURE = concurrent.futures.Future
cdef double SERVICE_TASK_S_MAX = 0.001  # an older task takes no further request, so that the loop sends the replies


@cython.final
cdef class EncodedFunction:
    """``function`` with encoded arguments, in any thread. Its outcome is the encoded result, or that of ``failure``.

    Args:
        parameters: has the decoders of the arguments, and the errors for them: see bus/services/parameters.py.
        failure: takes the exception and the QueuedRequest.
        takes_request: an async function gets the QueuedRequest, the tuple of the arguments, and the keywords or None.
    """
    cdef str name
    cdef object function
    cdef list decoders
    cdef BaseDecoder further_decoder
    cdef object parameters
    cdef object failure
    cdef bint takes_request

    def __cinit__(self, str name not None, function, parameters, failure, bint takes_request):
        self.name = name
        self.function = function
        self.decoders = parameters.decoders
        self.further_decoder = parameters.further_decoder
        self.parameters = parameters
        self.failure = failure
        self.takes_request = takes_request

    def call(self, QueuedRequest request not None):
        """Return the outcome of a plain function, or the awaitable that it has returned."""
        try:
            self.enter_span(request)
            result = self.call_function(request, request.arguments)
            if PyObject_TypeCheck(result, <PyTypeObject*>CONCURRENT_FUTURE):
                result = result.result()
            if may_be_awaitable(result) and inspect.isawaitable(result):
                return result
            outcome = encode_result(result)
        except BaseException as error:
            end_span(request.span, error)
            return self.failure(error, request)
        end_span(request.span, None)
        return outcome

    async def await_call(self, QueuedRequest request not None, begun):
        """Return the outcome of an async function, or of the awaitable ``begun`` that ``call`` has returned."""
        try:
            self.enter_span(request)
            if begun is None:
                begun = self.call_function(request, request.arguments)
            result = await begun
            if PyObject_TypeCheck(result, <PyTypeObject*>CONCURRENT_FUTURE):
                result = await asyncio.wrap_future(result)
            outcome = encode_result(result)
        except BaseException as error:
            end_span(request.span, None if request.is_abandoned and type(error) is CancelledError else error)
            return self.failure(error, request)
        end_span(request.span, None)
        return outcome

    def begin_stream(self, QueuedRequest request not None):
        """Return the generator, or raise. The caller ends the span."""
        request.writer.end_wait()
        self.enter_span(request)
        return self.call_function(request, request.arguments)

    cdef inline int enter_span(self, QueuedRequest request) except -1:
        current = tracer
        if current is not None and request.span is None:
            request.span = current.start_service(self.name, context_of_call(request.caller))
        if request.span is not None:
            request.span.enter()
        return 0

    cdef object call_function(self, QueuedRequest request, tuple arguments):
        cdef tuple values = self.decoded(request, arguments)
        cdef dict keywords = self.decoded_keywords(request)
        if self.takes_request:
            return self.function(request, values, keywords)
        return self.function(*values) if keywords is None else self.function(*values, **keywords)

    cdef tuple decoded(self, QueuedRequest request, tuple arguments):
        """Return the positional ones of ``arguments``."""
        cdef Py_ssize_t position
        cdef Py_ssize_t count = len(arguments) - (0 if request.keywords is None else len(request.keywords))
        cdef BaseDecoder decoder
        cdef tuple values = PyTuple_New(count)
        for position in range(count):
            decoder = self.decoders[position] if position < len(self.decoders) else self.further_decoder
            value = self.decoded_argument(request, decoder, position, arguments[position])
            Py_INCREF(value)
            PyTuple_SET_ITEM(values, position, value)
        return values

    cdef inline dict decoded_keywords(self, QueuedRequest request):
        if request.keywords is None:
            return None
        cdef Py_ssize_t position = len(request.arguments) - len(request.keywords)
        cdef dict keywords = {}
        for name in request.keywords:
            decoder = self.parameters.decoder_of(name)
            keywords[name] = self.decoded_argument(request, decoder, name, request.arguments[position])
            position += 1
        return keywords

    cdef inline object decoded_argument(self, QueuedRequest request, BaseDecoder decoder, object place, object payload):
        if decoder.for_sender is not None and request.sender is not None:
            decoder = decoder.for_sender(request.caller.scheduler, request.sender)
        try:
            return decode_payload(decoder, payload)
        except DecodeError as error:
            raise DecodeError(error.offset, self.parameters.misfit(place, error)) from None


cdef extern from *:
    """
    /* The quick part of inspect.isawaitable. A generator may be a coroutine of types.coroutine. */
    static inline int zc_may_be_awaitable(PyObject *value) {
        PyAsyncMethods *methods = Py_TYPE(value)->tp_as_async;
        return PyGen_Check(value) || (methods != NULL && methods->am_await != NULL);
    }
    """
    bint may_be_awaitable "zc_may_be_awaitable"(object value) noexcept


@cython.final
cdef class ServiceTask:
    """The work of one task of an instance: ``request``, and for an async function the next ones of ``queue``."""
    cdef ServiceQueue queue
    cdef readonly QueuedRequest request     # the one that it has to answer, or None

    def __cinit__(self, ServiceQueue queue not None, QueuedRequest request not None):
        self.queue = queue
        self.request = request

    async def run(self, function, begun, reply_with_error):
        """``function`` is a ServiceFunction. A request that changes the task or its variables is the last one."""
        cdef double until_s = clock_s(self.queue.scheduler) + SERVICE_TASK_S_MAX
        cdef bint is_async = function.is_async
        run_function = function.run
        first_context = function.context
        cancelling = asyncio.current_task().cancelling
        cdef RequestChain chain = None
        if function.chained is not None:
            chain = RequestChain(self, function.encoded, until_s, *function.chained)
        while self.request is not None:
            if chain is not None:
                sent = await chain.until_end()
                if self.request is None:
                    return
                begun = None if sent is None else function.reply_of(self.request, sent)
            outcome = await run_function(self.request, begun)
            caller = self.request.caller
            self.queue.finish(self.request)
            self.request = None
            if type(outcome) is not bytes:
                reply_with_error(caller, outcome)
            elif self.queue.running or self.queue.waiting:      # their replies may share the frame
                caller.reply(outcome)
            else:
                call_and_send(self.queue.scheduler, caller.reply, outcome)
            context = PyContext_CopyCurrent()
            is_unchanged = not cancelling() and zc_are_contexts_equal(<PyObject*>context, <PyObject*>first_context)
            if is_async and is_unchanged and clock_s(self.queue.scheduler) < until_s:
                self.request = self.queue.take()


@cython.final
cdef class RequestChain(CallChain):
    """Passes the requests of ``work`` to a server's method, until the time ``until_s``.

    Args:
        has_own_timeout: the timeout of ``method`` applies, instead of the time that a request has left.
    """
    cdef ServiceTask work
    cdef EncodedFunction encoded
    cdef double until_s
    cdef BoundCall method
    cdef bint has_own_timeout

    def __cinit__(self, ServiceTask work not None, EncodedFunction encoded not None, double until_s,
                  BoundCall method not None, bint has_own_timeout):
        self.scheduler = work.queue.scheduler
        self.work = work
        self.encoded = encoded
        self.until_s = until_s
        self.method = method
        self.has_own_timeout = has_own_timeout

    cdef Call send_next(self):
        cdef QueuedRequest request = self.work.request
        if request is None or tracer is not None:
            return None
        timeout_s = self.method.timeout_s if self.has_own_timeout else request.time_left_s
        try:
            values = self.encoded.decoded(request, request.arguments)
            return self.method.send_for_bus_within(values, self.encoded.decoded_keywords(request), timeout_s)
        except Exception:               # nothing was sent. The task tries again, and handles the error
            return None

    cdef bint on_reply(self, object reply) except -1:
        cdef QueuedRequest request = self.work.request
        try:
            outcome = encode_result(reply)
        except Exception:               # the task tries again, and handles the error
            return False
        self.work.queue.finish(request)
        self.work.request = None
        request.caller.reply(outcome)
        if clock_s(self.scheduler) < self.until_s:
            self.work.request = self.work.queue.take()
        return True
