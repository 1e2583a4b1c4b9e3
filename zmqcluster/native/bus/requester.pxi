# The caller's side of ``request``: it checks and encodes in its own thread, and later decodes there.
#
# A task on the node's loop starts its request itself, if the outbox is empty. bus/pending_request.py takes over for
# all other callers.

from zmqcluster.native.codec import encode_declaring

cdef enum:
    VALID_NAMES_MAX = 4096              # then the cache is emptied


cdef class BaseRequester:
    """Makes the requests of all Buses. A subclass defines ``checked``, ``await_through_outbox``, ``missing_await``."""
    cdef readonly BaseDecoder decoder   # of results
    cdef BaseAwaitChecks await_checks
    cdef set valid_names

    def __init__(self, BaseDecoder decoder not None, BaseAwaitChecks await_checks not None):
        self.decoder = decoder
        self.await_checks = await_checks
        self.valid_names = set()

    def new_request(self, name, tuple arguments not None, timeout_s):
        """Raises ConfigError and EncodeError."""
        return checked_request(self, name, arguments, timeout_s)

    def prepare(self, lifetime, name, tuple arguments not None, timeout_s):
        """The body of ``AsyncBus.request``: take the arguments as they are now, and return the coroutine."""
        require_await(self.await_checks, "bus.request(name, ...)")
        cdef PendingRequest request = checked_request(self, name, arguments, timeout_s)
        cdef RequestCoroutine coroutine = RequestCoroutine.__new__(RequestCoroutine)
        coroutine.requester = self
        coroutine.lifetime = lifetime
        coroutine.request = request
        return coroutine


cdef PendingRequest checked_request(BaseRequester requester, object name, tuple arguments, object timeout_s):
    cdef bint is_valid_timeout = timeout_s is None or (type(timeout_s) in (float, int) and timeout_s >= 0)
    if not is_valid_timeout or type(name) is not str or not PySet_Contains(requester.valid_names, name):
        name = requester.checked(name, timeout_s)
        if len(requester.valid_names) >= VALID_NAMES_MAX:
            requester.valid_names.clear()
        requester.valid_names.add(name)
    cdef Py_ssize_t position
    cdef PendingRequest request = PendingRequest.__new__(PendingRequest)
    request.name = name
    request.timeout_s = timeout_s
    request.arguments = PyTuple_New(len(arguments))
    for position in range(len(arguments)):
        payload = encode_declaring(arguments[position])
        Py_INCREF(payload)
        PyTuple_SET_ITEM(request.arguments, position, payload)
    return request


@cython.final
cdef class RequestRoute:
    """What a task on the node's loop needs of one open Bus: its Portal, and its ServiceCaller."""
    cdef object portal
    cdef object caller
    cdef BaseOutbox outbox
    cdef dict open_requests
    cdef dict balancers

    def __cinit__(self, portal, caller):
        self.portal = portal
        self.caller = caller
        self.outbox = portal.outbox
        self.open_requests = portal.requests
        self.balancers = caller.balancers

    cdef inline bint may_skip_outbox(self) except -1:
        """Unlike ``may_be_skipped``, this does not ask for the running loop, which is a system call in Python 3.11."""
        return is_usable(self.outbox) and not is_other_thread(self.outbox.scheduler) and is_clear_for_task(self.outbox)


@cython.final
@cython.freelist(128)
cdef class RequestCoroutine:
    """The coroutine of ``AsyncBus.request``. It says what to write if it is taken for its result."""
    cdef BaseRequester requester
    cdef object lifetime
    cdef PendingRequest request
    cdef RequestRoute route             # while it waits on the node's loop
    cdef object rest                    # an ordinary coroutine that gets all steps, if the request uses the outbox
    cdef bint has_begun
    cdef bint is_awaited

    def __dealloc__(self):
        if not self.has_begun:
            warnings.warn("coroutine 'AsyncBus.request' was never awaited", RuntimeWarning)

    cdef int begin(self) except -1:
        self.has_begun = True
        session = self.lifetime.current
        cdef RequestRoute route = None if session is None else session.request_route
        if route is None or not route.may_skip_outbox():
            self.rest = self.requester.await_through_outbox(self.request, self.lifetime)
            return 0
        balancer = route.balancers.get(self.request.name)
        if balancer is None:
            balancer = route.caller.balancer_for(self.request.name)
        self.route = route
        route.open_requests[self.request] = None
        self.request.start(<Balancer>balancer)
        return 0

    cdef int end_wait(self) except -1:
        cdef RequestRoute route = self.route
        self.route = None
        del route.open_requests[self.request]
        if not self.request.withdraw():
            return 0
        if running_loop() is self.request.scheduler.loop:
            self.request.cancel()       # at once, so that a server of this node does not begin it
        else:                           # the garbage collector closes it
            route.portal.call_soon(self.request.cancel)
        return 0

    # --- the interface of a coroutine

    def __await__(self):
        self.is_awaited = True
        return self

    def send(self, value):
        cdef PyObject* result = NULL
        if resume_request(<PyObject*>self, <PyObject*>value, &result) == PYGEN_RETURN:
            raise StopIteration(steal(result))
        return steal(result)

    def throw(self, kind, value=None, trace=None):
        error = kind if value is None else value
        if self.rest is not None:
            return self.rest.throw(error)
        self.close()
        raise error

    def close(self):
        self.has_begun = True
        if self.rest is not None:
            self.rest.close()
        elif self.route is not None:
            self.end_wait()

    # --- for tasks and debuggers

    @property
    def __name__(self):
        return "request"

    @property
    def __qualname__(self):
        return "AsyncBus.request"

    @property
    def cr_frame(self):
        return None

    @property
    def cr_running(self):
        return self.rest is not None and self.rest.cr_running

    @property
    def cr_await(self):
        return self.request.promise if self.rest is None else self.rest.cr_await

    @property
    def cr_suspended(self):
        return self.route is not None or self.cr_await is not None

    def __repr__(self):
        return f"<coroutine object {self.__qualname__} at {id(self):#x}>"

    # --- what a program does with a result

    def __iter__(self):
        if not self.is_awaited:         # otherwise this is ``yield from coroutine.__await__()``
            raise self.requester.missing_await()
        return self

    def __getattr__(self, name):
        if name.startswith(("_", "cr_", "gi_", "ag_")):     # asyncio and debuggers look for these
            raise AttributeError(f"'coroutine' object has no attribute {name!r}")
        raise self.requester.missing_await()

    def __getitem__(self, key):
        raise self.requester.missing_await()


cdef PySendResult resume_request(PyObject* awaited, PyObject* sent, PyObject** result) except PYGEN_ERROR:
    cdef RequestCoroutine coroutine = <RequestCoroutine>awaited
    cdef Call promise
    cdef PySendResult status
    cdef bint is_first_step = not coroutine.has_begun
    result[0] = NULL
    if is_first_step:
        coroutine.begin()
    if coroutine.rest is not None:
        status = PyIter_Send(<PyObject*>coroutine.rest, sent, result)
        if status == PYGEN_ERROR:
            raise_current_error()
        return status
    if coroutine.route is None:
        raise RuntimeError("cannot reuse already awaited coroutine")
    if is_first_step or coroutine.request.promise is not None:
        promise = coroutine.request.completion()            # None lets the loop run once, as asyncio.sleep(0) does
        if promise is not None:
            promise._asyncio_future_blocking = True
        Py_INCREF(promise)
        result[0] = <PyObject*>promise
        return PYGEN_NEXT
    coroutine.end_wait()
    value = decode_payload(coroutine.requester.decoder, coroutine.request.result())
    Py_INCREF(value)
    result[0] = <PyObject*>value
    return PYGEN_RETURN


zc_set_resume(<PyTypeObject*>RequestCoroutine, resume_request)
