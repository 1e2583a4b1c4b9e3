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
