# Calls the function of a service: one call with encoded arguments, and a task that makes one after another.
#
# Invariant: whatever decoding, the function or encoding raises, also SystemExit or CancelledError, becomes an outcome.
# Rule: a request's span stays the current one. A thread drops its context afterwards, and a task ends.

import concurrent.futures

cdef type CONCURRENT_FUTURE = concurrent.futures.Future
cdef double SERVICE_TASK_S_MAX = 0.001  # an older task takes no further request, so that the loop sends the replies


@cython.final
cdef class EncodedFunction:
    """``function`` with encoded arguments, in any thread. Its outcome is the encoded result, or that of ``failure``.

    Args:
        decoders: one for each of the first arguments. The others go to ``further_decoder``.
        failure: takes the exception and the encoded arguments.
        misfit: returns the error to raise, for the position of an argument and its DecodeError.
        takes_request: an async function gets the QueuedRequest and the tuple of the arguments.
    """
    cdef str name
    cdef object function
    cdef list decoders
    cdef BaseDecoder further_decoder
    cdef object failure
    cdef object misfit
    cdef bint takes_request

    def __cinit__(self, str name not None, function, list decoders not None, BaseDecoder further_decoder not None,
                  failure, misfit, bint takes_request):
        self.name = name
        self.function = function
        self.decoders = decoders
        self.further_decoder = further_decoder
        self.failure = failure
        self.misfit = misfit
        self.takes_request = takes_request

    def call(self, QueuedRequest request not None):
        """Return the outcome of a plain function, or the awaitable that it has returned."""
        try:
            self.enter_span(request)
            result = self.function(*self.decoded(request, request.arguments))
            if PyObject_TypeCheck(result, <PyTypeObject*>CONCURRENT_FUTURE):
                result = result.result()
            if may_be_awaitable(result) and inspect.isawaitable(result):
                return result
            outcome = encode_declaring(result)
        except BaseException as error:
            end_span(request.span, error)
            return self.failure(error, request.arguments)
        end_span(request.span, None)
        return outcome

    async def await_call(self, QueuedRequest request not None, begun):
        """Return the outcome of an async function, or of the awaitable ``begun`` that ``call`` has returned."""
        try:
            self.enter_span(request)
            if begun is None:
                values = self.decoded(request, request.arguments)
                begun = self.function(request, values) if self.takes_request else self.function(*values)
                values = None
            result = await begun
            if PyObject_TypeCheck(result, <PyTypeObject*>CONCURRENT_FUTURE):
                result = await asyncio.wrap_future(result)
            outcome = encode_declaring(result)
        except BaseException as error:
            end_span(request.span, None if request.is_abandoned and type(error) is CancelledError else error)
            return self.failure(error, request.arguments)
        end_span(request.span, None)
        return outcome

    def begin_stream(self, QueuedRequest request not None):
        """Return the generator, or raise. The caller ends the span."""
        self.enter_span(request)
        return self.function(*self.decoded(request, request.arguments[1:]))

    cdef inline int enter_span(self, QueuedRequest request) except -1:
        current = tracer
        if current is not None and request.span is None:
            request.span = current.start_service(self.name, context_of_call(request.caller))
        if request.span is not None:
            request.span.enter()
        return 0

    cdef tuple decoded(self, QueuedRequest request, tuple arguments):
        cdef Py_ssize_t position
        cdef BaseDecoder decoder
        cdef tuple values = PyTuple_New(len(arguments))
        for position in range(len(arguments)):
            decoder = self.decoders[position] if position < len(self.decoders) else self.further_decoder
            if decoder.for_sender is not None and request.sender is not None:
                decoder = decoder.for_sender(request.caller.scheduler, request.sender)
            try:
                value = decode_payload(decoder, arguments[position])
            except DecodeError as error:
                raise self.misfit(position, error) from None
            Py_INCREF(value)
            PyTuple_SET_ITEM(values, position, value)
        return values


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
            return self.method.send_for_bus_within(self.encoded.decoded(request, request.arguments), timeout_s)
        except Exception:               # nothing was sent. The task tries again, and handles the error
            return None

    cdef bint on_reply(self, object reply) except -1:
        cdef QueuedRequest request = self.work.request
        try:
            outcome = encode_declaring(reply)
        except Exception:               # the task tries again, and handles the error
            return False
        self.work.queue.finish(request)
        self.work.request = None
        request.caller.reply(outcome)
        if clock_s(self.scheduler) < self.until_s:
            self.work.request = self.work.queue.take()
        return True
