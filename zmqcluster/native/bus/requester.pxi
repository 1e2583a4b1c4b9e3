# The caller's side of ``request``: it checks and encodes in its own thread, and later decodes there.
#
# A task on the node's loop starts its request itself, if the outbox is empty. All other callers go through the outbox,
# or make a direct send. They keep the time too, because their request may wait behind messages, or for a blocked
# loop.
#
# In a *chain*, a thread makes each request right after the last reply, and no other request of its Bus is open. Such a
# thread spins for its reply, because waking its core would take longer than the request: see busy_polling.pxi. It does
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
            if decoder.exact is not None and not fits_as_it_is(decoder, arguments[position], None):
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
