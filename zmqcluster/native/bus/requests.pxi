# A request to a service: first the caller's side, then its course on the node's loop.

# === in the caller's thread
#
# The caller's side of ``request``: it checks and encodes in its own thread, and later decodes there.
#
# A task on the node's loop starts its request itself, if the outbox is empty. All other callers go through the outbox,
# or make a direct send. They keep the time too, because their request may wait behind messages, or for a blocked
# loop.
#
# In a *chain*, a thread makes each request right after the last reply, and no other request of its Bus is open. Such a
# thread spins for its reply, because waking its core would take longer than the request: see remote_calls.pxi. It does
# not spin under a CPU quota, where the time would be taken from the program's own work.

from zmqcluster.native.codec cimport encode_declaring

REQUEST_GRACE_S = 0.25                  # the node's own timeout should come first, because its error says more

cdef enum:
    CHAIN_PAUSE_NS_MAX = 50_000         # between a reply and the next request of a chain
    VALID_NAMES_MAX = 4096              # then the cache is emptied
    CALL_SHAPES_MAX = 256               # of one proxy; the same


cdef class BaseRequester:
    """Makes the requests of all Buses. The subclass in bus/services/requester.py has what is rare."""
    cdef readonly BaseDecoder decoder   # of results without a type
    cdef BaseAwaitChecks await_checks
    cdef set valid_names

    def __init__(self, BaseDecoder decoder not None, BaseAwaitChecks await_checks not None):
        self.decoder = decoder
        self.await_checks = await_checks
        self.valid_names = set()

    def new_request(self, name, tuple arguments not None, timeout_s):
        """Raises ConfigError and EncodeError."""
        return checked_request(self, name, arguments, timeout_s)

    def request(self, lifetime, name, tuple arguments not None, timeout_s):
        """The body of ``Bus.request``."""
        return wait_for_result(self, checked_request(self, name, arguments, timeout_s), lifetime)

    def prepare(self, lifetime, name, tuple arguments not None, timeout_s):
        """The body of ``AsyncBus.request``: take the arguments as they are now, and return the coroutine."""
        require_await(self.await_checks, "bus.request(name, ...)")
        return coroutine_of_request(self, checked_request(self, name, arguments, timeout_s), lifetime)

    # --- for callers that go through the outbox

    cpdef put_in_outbox(self, PendingRequest request, attachment, wake):
        """Send it directly if that is possible. Return a future if the outbox is full, and else None."""
        portal = attachment.portal
        request.wake = wake
        portal.requests[request] = None
        if request_directly(attachment.request_route, request):
            return None
        start_request = attachment.start_request
        if start_request is None:
            return (<BaseOutbox?>portal.outbox).put(self.start_first, (request, attachment))
        return (<BaseOutbox?>portal.outbox).put(start_request, (request,))

    cpdef double limit_s(self, PendingRequest request) except -1:
        return INFINITY if request.timeout_s is None else request.timeout_s + REQUEST_GRACE_S

    cpdef withdraw(self, PendingRequest request, portal, queued):
        """The wait has ended. ``queued`` is what ``put_in_outbox`` has returned."""
        (<dict?>portal.requests).pop(request, None)
        if request.withdraw():
            if queued is not None:
                queued.cancel()
            portal.call_soon(request.cancel)


cdef PendingRequest checked_request(BaseRequester requester, object name, tuple arguments, object timeout_s):
    cdef bint is_valid_timeout = timeout_s is None or (type(timeout_s) in (float, int) and timeout_s >= 0)
    if not is_valid_timeout or type(name) is not str or not PySet_Contains(requester.valid_names, name):
        name = requester.checked(name, timeout_s)
        if len(requester.valid_names) >= VALID_NAMES_MAX:
            requester.valid_names.clear()
        requester.valid_names.add(name)
    return new_service_request(name, encoded_arguments(arguments), timeout_s, requester.decoder, ())


cdef tuple encoded_arguments(tuple arguments):
    cdef Py_ssize_t position
    cdef tuple payloads = PyTuple_New(len(arguments))
    for position in range(len(arguments)):
        payload = encode_declaring(arguments[position])
        Py_INCREF(payload)
        PyTuple_SET_ITEM(payloads, position, payload)
    return payloads


cdef PendingRequest new_service_request(str name, tuple arguments, object timeout_s, BaseDecoder decoder, tuple raises):
    cdef PendingRequest request = PendingRequest.__new__(PendingRequest)
    request.name = name
    request.timeout_s = timeout_s
    request.arguments = arguments
    request.decoder = decoder
    request.raises = raises
    current = tracer                    # another thread may switch tracing off
    if current is not None:
        request.span = current.start_request(name)
    return request


cdef class BaseProxy:
    """Makes the requests of one ``bus.proxy``. The subclass in bus/services/proxy.py has what is rare.

    The *shape* of a call is the number of its positional arguments and the names of its keywords. The first call with a
    shape is bound to the contract by ``decoders_for``. The later ones only look up the decoders of their arguments.
    """
    cdef BaseRequester requester
    cdef readonly object lifetime
    cdef readonly str name
    cdef object timeout_s
    cdef readonly BaseDecoder decoder
    cdef tuple raises
    cdef dict decoders_by_shape

    def __init__(self, BaseRequester requester not None, lifetime, str name not None, timeout_s,
                 BaseDecoder decoder not None, tuple raises not None):
        self.requester = requester
        self.lifetime = lifetime
        self.name = name
        self.timeout_s = timeout_s
        self.decoder = decoder
        self.raises = raises
        self.decoders_by_shape = {}

    def request(self, tuple arguments not None, dict keywords not None):
        """The body of a call with a ``Bus``."""
        refuse_await(self.requester.await_checks, "proxy(...)")
        return wait_for_result(self.requester, self.new_request(arguments, keywords), self.lifetime)

    def prepare(self, tuple arguments not None, dict keywords not None):
        """The body of a call with an ``AsyncBus``."""
        return coroutine_of_request(self.requester, self.new_request(arguments, keywords), self.lifetime)

    cpdef PendingRequest new_request(self, tuple arguments, dict keywords):
        """Raises TypeError and EncodeError."""
        cdef Py_ssize_t position, count = len(arguments)
        cdef BaseDecoder decoder
        cdef tuple names = tuple(keywords)
        shape = (count, names) if names else count
        decoders = shared_get(self.decoders_by_shape, shape)
        if decoders is None:
            if len(self.decoders_by_shape) >= CALL_SHAPES_MAX:
                self.decoders_by_shape.clear()
            self.decoders_by_shape[shape] = decoders = self.decoders_for(count, names)
        if names:
            arguments += tuple(keywords.values())
        cdef tuple payloads = encoded_arguments(arguments)
        for position in range(len(arguments)):
            decoder = (<list?>decoders)[position]
            if not passes_check(decoder.check, arguments[position]):
                place = position if position < count else names[position - count]
                self.check(decoder, place, arguments[position], payloads[position])
        if names:
            payloads += (names,)
        return new_service_request(self.name, payloads, self.timeout_s, self.decoder, self.raises)


@cython.final
cdef class RequestRoute:
    """What the fast paths of requests need of one open Bus: its Portal, and its ServiceCaller."""
    cdef object portal
    cdef object caller
    cdef BaseOutbox outbox
    cdef dict open_requests
    cdef dict balancers
    cdef object has_cpu_quota
    cdef readonly BusyPoll poll         # of the threads that wait for a reply; None if they never spin
    cdef uint64_t replied_ns            # when such a wait has last ended

    def __cinit__(self, portal, caller, has_cpu_quota):
        self.portal = portal
        self.caller = caller
        self.outbox = portal.outbox
        self.open_requests = portal.requests
        self.balancers = caller.balancers
        self.has_cpu_quota = has_cpu_quota
        cdef Scheduler scheduler = self.outbox.scheduler
        if scheduler.busy_poll is not None and not FREE_THREADED:       # the GIL guards ``poll``
            self.poll = BusyPoll(scheduler.loop, scheduler.busy_poll.poll_ns)

    cdef inline bint should_spin(self) except -1:
        """In a thread that is about to make a request."""
        if self.poll is None or self.open_requests or monotonic_ns() - self.replied_ns > CHAIN_PAUSE_NS_MAX:
            return False
        return not self.has_cpu_quota()

    cdef inline bint may_skip_outbox(self) except -1:
        return is_usable(self.outbox) and not is_other_thread(self.outbox.scheduler) and is_clear_for_task(self.outbox)


# --- ``Bus.request``

cdef inline object wait_for_result(BaseRequester requester, PendingRequest request, object lifetime):
    if request.span is None:
        return wait_through_outbox(requester, request, lifetime)
    with request.span:
        return wait_through_outbox(requester, request, lifetime)


cdef object wait_through_outbox(BaseRequester requester, PendingRequest request, object lifetime):
    attachment = lifetime.current
    cdef RequestRoute route = None
    if runs_in_other_thread(attachment):
        route = attachment.request_route
        check = attachment.portal.check
    else:
        attachment = lifetime.attachment()
        check = attachment.portal.check_of_wait()
    cdef ThreadWaiter waiter = ThreadWaiter.__new__(ThreadWaiter)
    cdef bint spins = route is not None and route.should_spin()
    queued = None
    try:
        queued = requester.put_in_outbox(request, attachment, waiter.wake)
        if spins:
            waiter.spin(route.poll)
        waiter.wait(requester.limit_s(request), check)
        if route is not None:
            route.replied_ns = monotonic_ns()
    finally:
        requester.withdraw(request, attachment.portal, queued)
    return decode_payload(request.decoder, request.result())


cdef bint runs_in_other_thread(object attachment) except -1:
    """A quick test for the usual case: the Bus has made a request before, and the caller does not block its loop."""
    cdef RequestRoute route = None if attachment is None else attachment.request_route
    if route is None or not is_usable(route.outbox) or not attachment.is_open or sys.is_finalizing():
        return False
    cdef Scheduler scheduler = route.outbox.scheduler
    return route.outbox.has_own_thread and not scheduler.virtual and is_other_thread(scheduler)


# --- the steps of ``AsyncBus.request``

cdef inline QuickCoroutine coroutine_of_request(BaseRequester requester, PendingRequest request, object lifetime):
    request.lifetime = lifetime
    cdef QuickCoroutine coroutine = quick_coroutine("AsyncBus.request", begin_request, requester, request)
    if request.span is not None:
        coroutine.next_step = begin_request_in_span
    coroutine.explains_misuse = True
    return coroutine


cdef object begin_request(QuickCoroutine call):
    cdef PendingRequest request = <PendingRequest>call.argument
    attachment = request.lifetime.current
    cdef RequestRoute route = None if attachment is None else attachment.request_route
    if route is None or not route.may_skip_outbox():
        call.rest = call.owner.await_through_outbox(request, request.lifetime)
        return None
    balancer = route.balancers.get(request.name)
    if balancer is None:
        balancer = route.caller.balancer_for(request.name)
    request.route = route
    route.open_requests[request] = None
    call.on_interrupt = end_request
    try:
        request.start(<Balancer>balancer)
    except BaseException:
        end_request(call)
        raise
    return await_outcome(call, request.completion())


cdef object begin_request_in_span(QuickCoroutine call):
    cdef PendingRequest request = <PendingRequest>call.argument
    call.rest = request.span.end_after(quick_coroutine(call.name, begin_request, call.owner, request))


cdef inline object await_outcome(QuickCoroutine call, Call promise):
    """``promise`` is None if the request has ended at once. Then the loop still runs once."""
    call.next_step = take_outcome
    if promise is not None:
        promise._asyncio_future_blocking = True
    return promise


cdef object take_outcome(QuickCoroutine call):
    cdef PendingRequest request = <PendingRequest>call.argument
    if request.promise is not None:
        return await_outcome(call, request.promise)
    end_request(call)
    if type(request.outcome) is not bytes:
        call.owner.result_or_error(request, request.lifetime.current)      # raises
    return decode_payload(request.decoder, request.result())


cdef object end_request(QuickCoroutine call):
    cdef PendingRequest request = <PendingRequest>call.argument
    call.argument = None                # a task keeps its coroutine, also after an error
    del request.route.open_requests[request]
    if not request.withdraw():
        return None
    if running_loop() is request.route.outbox.scheduler.loop:
        request.cancel()                # at once, so that a server of this node does not begin it
    else:                               # the garbage collector closes it
        request.route.portal.call_soon(request.cancel)


# === on the node's loop
#
# One request to a service, from its start on the node's loop to its outcome. It needs no task.
#
#    start ──> attempt ──an instance is chosen──> call ──the result──> finish ──> the caller wakes, and decodes
#               ^ ^  └──none yet──> wait ─┐     └──it fails──> ServiceCaller.on_failure ──┬──> finish
#               │ └── an answer, a timer ─┘                                               │
#               └──────────────────────────── it surely did not run: retry ───────────────┘
#
# While several instances are all busy, it waits in the *line* of bus/services/caller.py, which then sends it.
#
# Invariant: a request has one call at a time. Only ``retry`` and the reply HANDED_BACK lead to another, so it runs at
# most once.
# Rule: the look at the group and the call are one step, because the drain of an instance relies on that.
# What is rare is in bus/services/caller.py: changes of the group, and errors.

from libc.math cimport INFINITY

cdef double CHOICE_S_MAX = 0.5          # then a choice begins anew, although an instance has not answered
cdef double CHOICE_PAUSE_S_MIN = 0.001  # before it does, if all instances have refused or cannot be reached
cdef double CHOICE_PAUSE_S_MAX = 0.05

cdef str BUSY_CALLER = "the event loop of its Bus was blocked, or earlier messages were waiting to be sent"


@cython.final
cdef class PendingRequest(Runnable):
    """A request with its encoded arguments. Its methods are for the node's loop, unless they say otherwise.

    The values of keyword arguments follow the positional ones, and the tuple of their names is then the last argument.
    """
    cdef readonly str name
    cdef readonly object timeout_s
    cdef readonly object span           # None unless the program traces. The caller ends it
    cdef readonly tuple arguments
    cdef readonly BaseDecoder decoder   # of the result; None if the caller takes it encoded
    cdef readonly tuple raises          # the errors that the caller has declared
    cdef object lifetime                # of its AsyncBus, or None
    cdef StreamInbox inbox              # None, unless it asks for a stream
    cdef RequestRoute route             # None, unless it has skipped the outbox

    # shared with the caller's thread
    cdef Mutex outcome_lock
    cdef bint is_settled                # it has had its outcome, or the caller has given up
    cdef readonly bint may_have_run     # it was sent, and no instance has refused it or handed it back since
    cdef object outcome                 # the encoded result or an exception, until the caller takes it
    cdef object wake                    # of a caller that waits outside of the loop

    cdef Call promise                   # of a caller that waits on the loop
    cdef Balancer balancer              # from the start to the end
    cdef double deadline_s
    cdef Call call                      # until its outcome is handled
    cdef InstanceLoad instance              # that of the call
    cdef dict refusals                  # Pid -> the error with which it has refused; None without any

    # the current choice: see balancer.pxi
    cdef double choice_began_s
    cdef uint64_t answers_before        # the answers to probes that had arrived by then
    cdef double answer_due_s            # when the next answer that it waits for is overdue
    cdef double pause_s
    cdef bint is_waiting

    # for the line
    cdef readonly uint64_t number       # in the order of the starts
    cdef readonly double started_s
    cdef readonly Py_ssize_t handed_back_count
    cdef bint is_in_line

    def __init__(self, str name not None, tuple arguments not None, timeout_s, span=None):
        self.name = name
        self.raises = ()
        self.span = span
        self.arguments = arguments
        self.timeout_s = timeout_s

    def __dealloc__(self):
        disarm(self)

    # --- in any thread

    def abandon(self, error not None):
        """Give the caller ``error``, unless it has an outcome. ``cancel`` must follow."""
        self.settle(error)

    cpdef bint withdraw(self) except -1:
        """The caller waits no longer. Return whether it gives up without an outcome; then ``cancel`` must follow."""
        lock(&self.outcome_lock)
        cdef bint gives_up = not self.is_settled
        self.is_settled = True
        unlock(&self.outcome_lock)
        return gives_up

    cpdef result(self):
        """Return the encoded result, or raise the error. Only once, and after the wait has ended."""
        outcome = self.outcome
        self.outcome = None                         # the traceback of an error will refer to this object
        if type(outcome) is bytes:
            return outcome
        if outcome is not None:
            raise outcome
        if self.may_have_run:
            raise CallTimeout(self.name, self.timeout_s)
        raise Overloaded._of_unsent(self.name, self.timeout_s, 0, BUSY_CALLER)

    cdef inline bint set_may_have_run(self, bint value) except -1:
        """Return False if the caller has given up. It may then have been told that the request did not run."""
        lock(&self.outcome_lock)
        cdef bint is_open = not self.is_settled
        if is_open:
            self.may_have_run = value
        unlock(&self.outcome_lock)
        return is_open

    cdef int settle(self, object outcome) except -1:
        lock(&self.outcome_lock)
        cdef bint is_first = not self.is_settled
        if is_first:
            self.is_settled = True
            self.outcome = outcome
        unlock(&self.outcome_lock)
        if is_first and self.wake is not None:
            self.wake()
        return 0

    # --- the start and the end

    cpdef start(self, Balancer balancer):
        """The timeout counts from now."""
        if self.is_settled:
            return
        cdef double now_s = clock_s(balancer.scheduler)
        self.scheduler = balancer.scheduler
        self.deadline_s = INFINITY if self.timeout_s is None else now_s + <double>self.timeout_s
        self.balancer = balancer
        balancer.requests_count += 1
        balancer.started_count += 1
        self.number = balancer.started_count
        self.started_s = now_s
        self.begin_choice(now_s)
        context = PyContext_Copy(self.scheduler.context)    # the call is the node's, whichever task has asked
        PyContext_Enter(context)
        try:
            self.attempt(now_s)
        finally:
            PyContext_Exit(context)

    cpdef Call completion(self):
        """After the start: return what a task on the loop awaits, or None if it has ended."""
        if self.promise is None and self.balancer is not None:
            self.promise = new_promise(self.scheduler, self.name, None)
            self.promise.request = self             # so that its ``cancel`` calls ours
        return self.promise

    cpdef finish(self, outcome):
        """End it with the encoded result, or with an error."""
        self.settle(outcome)
        self.cancel()

    cpdef cancel(self):
        """End it, unless it has ended. A call that was sent is withdrawn, but may have begun."""
        cdef Balancer balancer = self.balancer
        cdef Call call
        if balancer is None:
            return
        self.stop_waiting()
        self.balancer.requests_count -= 1
        if self.balancer.requests_count == 0 and not self.balancer.instances:
            self.balancer.caller.stop_watching(self.balancer)
        self.balancer = None
        self.refusals = None
        if self.call is not None:
            call = self.take_call()
            if call.cancel():
                balancer.caller.withdraw(self.instance.pid, call.number)
        if self.promise is not None:
            self.promise.reply_with(None)
            self.promise = None

    # --- attempts

    def retry(self, Pid instance not None, refusal):
        """Choose again, because the request surely did not run at ``instance``."""
        if self.balancer is None:
            return
        self.set_may_have_run(False)
        if self.refusals is None:
            self.refusals = {}
        self.refusals[instance] = refusal
        self.choose_again()

    cpdef choose_again(self):
        self.stop_waiting()
        self.begin_choice(clock_s(self.scheduler))
        enqueue(self)

    def send_to(self, InstanceLoad instance not None):
        """Leave the line for an instance that has room."""
        cdef double now_s = clock_s(self.scheduler)
        self.stop_waiting()
        if self.is_settled or now_s >= self.deadline_s:
            enqueue(self)
            return
        try:
            self.send(instance, now_s)
        except Exception as error:
            self.finish(error)

    cdef int run(self) except -1:
        self.stop_waiting()
        if self.call is not None:
            if self.call.state != OPEN:
                self.on_call_done(self.take_call())
            return 1
        if self.balancer is not None and not self.is_settled:
            self.attempt(clock_s(self.scheduler))
        return 1

    cdef int on_timer(self) except -1:
        return enqueue(self)

    cdef inline void begin_choice(self, double now_s) noexcept:
        self.choice_began_s = now_s
        self.answers_before = self.balancer.answers_count

    cdef int attempt(self, double now_s) except -1:
        cdef InstanceLoad instance
        cdef list instances
        try:
            instances = self.balancer.current_instances()
            if self.refusals is not None:
                instances = [instance for instance in instances if instance.pid not in self.refusals]
            if now_s >= self.deadline_s:
                raise self.balancer.caller.timeout_error(self, len(instances) > 0)
            if self.balancer.in_line_count > 0 and self.join_line(now_s):
                return 0
            instance = self.balancer.choose(instances, self, now_s)
            if len(instances) > 1 and self.are_all_busy(instance) and self.join_line(now_s):
                return 0
            if instance is None:
                self.wait_until(self.next_attempt_s(instances, now_s), now_s)
            else:
                self.send(instance, now_s)
        except Exception as error:
            self.finish(error)
        return 0

    cdef inline bint are_all_busy(self, InstanceLoad chosen) noexcept:
        """After a choice. An instance that does not answer counts as busy."""
        if chosen is None:
            return self.answer_due_s == INFINITY
        return chosen.has_long_wait()

    cdef int send(self, InstanceLoad instance, double now_s) except -1:
        if not self.set_may_have_run(True):
            return 0
        timeout_s = None if self.deadline_s == INFINITY else self.deadline_s - now_s
        request = self.arguments if self.inbox is None else request_for_stream(self)
        try:
            if self.span is None:
                self.call = call_to(self.scheduler, instance.pid, request, timeout_s, None, None, HANDLE_CALL)
            else:
                self.call = call_in_span(self.scheduler, instance.pid, request, timeout_s, self.span)
        except ClusterError as error:
            self.balancer.caller.on_failure(self, instance.pid, error)
            return 0
        self.instance = instance
        self.call.unawaited = 0
        if self.call.state == OPEN:
            self.call.listener = self
        else:
            enqueue(self)
        return self.balancer.count_call(instance, self.arguments, now_s)

    cdef inline Call take_call(self):
        cdef Call call = self.call
        self.call = None
        self.instance.own_count -= 1
        return call

    cdef int on_call_done(self, Call call) except -1:
        if call.state == REPLIED and type(call.value) is bytes:
            self.finish(call.value)
            return 0
        try:
            failure = call.value if call.state == REPLIED else call.failure()
            if type(failure) is str and failure == HANDED_BACK:
                return self.on_handed_back()
            if isinstance(failure, CallTimeout):    # a blocked server counts the timeout only from when it reads again
                self.balancer.caller.withdraw(self.instance.pid, call.number)
            self.balancer.caller.on_failure(self, self.instance.pid, failure)
        except Exception as error:                  # the reply is not that of a service
            self.finish(error)
        return 0

    cdef int on_handed_back(self) except -1:
        self.set_may_have_run(False)
        self.handed_back_count += 1
        self.refusals = None
        if not self.join_line(clock_s(self.scheduler)):
            self.choose_again()
        return 0

    # --- waiting

    cdef bint join_line(self, double now_s) except -1:
        """Return whether it now waits there. After a refusal it does not, as that instance may offer room again."""
        if self.refusals is not None:
            return False
        if self.balancer.line is None:
            self.balancer.line = self.balancer.caller.new_line(self.balancer)
        if not self.balancer.line.add(self):
            return False
        self.is_in_line = True
        self.balancer.in_line_count += 1
        if self.deadline_s < INFINITY:
            arm(self, max(self.deadline_s - now_s, 0.0))
        return True

    cdef double next_attempt_s(self, list instances, double now_s) except? -1:
        """Return when to try again, if nothing happens before. Raises a lasting refusal if no instance is left."""
        cdef InstanceLoad instance
        cdef double choice_end_s = self.choice_began_s + CHOICE_S_MAX
        if self.answer_due_s < INFINITY:
            return self.answer_due_s
        for instance in instances:
            if instance.is_probed and now_s < choice_end_s:
                return choice_end_s
        if self.refusals is not None:
            for refusal in self.refusals.values():
                if isinstance(refusal, Overloaded):
                    raise refusal
            if not instances and all([type(each) is UsageError for each in self.refusals.values()]):
                raise refusal                           # all instances are too old for this request
            self.refusals = None
        self.begin_choice(now_s)
        if not self.balancer.instances:               # the first one wakes it
            return INFINITY
        self.pause_s = min(max(2 * self.pause_s, CHOICE_PAUSE_S_MIN), CHOICE_PAUSE_S_MAX)
        return now_s + self.pause_s

    cdef int wait_until(self, double until_s, double now_s) except -1:
        self.is_waiting = True
        self.balancer.waiting[self] = None
        until_s = min(until_s, self.deadline_s)
        return 0 if until_s == INFINITY else arm(self, until_s - now_s)

    cdef inline int stop_waiting(self) except -1:
        if self.is_waiting:
            self.is_waiting = False
            disarm(self)
            del self.balancer.waiting[self]
        elif self.is_in_line:
            self.is_in_line = False
            disarm(self)
            self.balancer.in_line_count -= 1
            self.balancer.line.remove(self)
        return 0
