# The caller's side of ``publish``: it checks and encodes in its own thread, and gives the message to the outbox.
#
# bus/publisher.py takes over if the Bus is not open, if its outbox is full, if the value is retained, or if the
# caller has to wait for a subscription.
#
# ``Bus.publish`` is an ordinary function, for ``help``, ``inspect`` and mocks. But its frame and its many arguments
# cost as much as encoding a message, so ``skip_frame_of_publish`` lets the usual calls enter the core directly.

cdef enum:
    VALID_TOPICS_MAX = 4096             # then the cache is emptied

cdef set valid_topics = set()
cdef object last_valid_topic = object()         # only with the GIL


cdef class BasePublisher:
    """Publishes for one Bus, in any thread. _core.pyi declares the hooks that a subclass defines.

    Args:
        lifetime: its ``current`` is the attachment of the Bus, or None.
        host: its ``has_exited`` says that the program is in the last handlers of ``atexit``.
        allocate: as for ``encode_payload``.
    """
    cdef object lifetime, host, allocate
    cdef BaseAwaitChecks await_checks
    cdef list last_outbox               # in a list, because threads share it

    def __init__(self, lifetime, host, allocate, BaseAwaitChecks await_checks not None):
        self.lifetime = lifetime
        self.host = host
        self.allocate = allocate
        self.await_checks = await_checks
        self.last_outbox = [None]

    def publish(self, topic, value, retain, headers, wait, timeout_s, queue, /):
        """The body of ``Bus.publish``."""
        refuse_await(self.await_checks, "bus.publish(topic, value)")
        publish_blocking(self, topic, value, retain, headers, wait, timeout_s, queue)

    def prepare(self, topic, value, retain, headers, wait, timeout_s, queue, /):
        """The body of ``AsyncBus.publish``: take the value as it is now, and return the coroutine that publishes it."""
        require_await(self.await_checks, "bus.publish(topic, value)")
        return prepare_publish(self, topic, value, retain, headers, wait, timeout_s, queue)


cdef inline int publish_blocking(BasePublisher publisher, object topic, object value, object retain, object headers,
                                 object wait, object timeout_s, object queue) except -1:
    if not is_plain_call(wait, timeout_s, queue):
        timeout_s = checked_wait(publisher, wait, timeout_s, queue)
        return publish_waiting(publisher, topic, value, retain, headers, timeout_s, queue)
    if headers is None and tracer is None:
        return submit_message(publisher, encode_message(publisher, topic, value, retain, None), wait is None)
    message, span = encode_with_headers(publisher, topic, value, retain, headers)
    try:
        submit_message(publisher, message, wait is None)
    except BaseException as error:
        end_span(span, error)
        raise
    end_span(span, None)
    return 0


cdef inline object prepare_publish(BasePublisher publisher, object topic, object value, object retain, object headers,
                                   object wait, object timeout_s, object queue):
    cdef Delivery message
    if not is_plain_call(wait, timeout_s, queue):
        timeout_s = checked_wait(publisher, wait, timeout_s, queue)
        return prepare_waiting(publisher, topic, value, retain, headers, timeout_s, queue)
    if headers is None and tracer is None:
        message = encode_message(publisher, topic, value, retain, None)
        message.can_wait = wait is None
    else:
        message, span = encode_with_headers(publisher, topic, value, retain, headers)
        message.can_wait = wait is None
        if span is not None:
            return quick_coroutine("AsyncBus.publish", publish_in_span, publisher, (message, span))
    return quick_coroutine("AsyncBus.publish", publish_prepared, publisher, message)


cdef inline bint is_plain_call(object wait, object timeout_s, object queue) noexcept:
    return (wait is None or wait is False) and timeout_s is None and queue is None


cdef inline int submit_message(BasePublisher publisher, Delivery message, bint can_wait) except -1:
    cdef BaseOutbox outbox = <BaseOutbox>shared_item(publisher.last_outbox, 0)
    message.can_wait = can_wait
    message.time_ns = wall_clock_ns()
    if offer_plain_message(outbox, message):
        return 0
    if not offer_plain_message(current_outbox(publisher), message):
        publisher.publish_slow_path(message)
    return check_exit(publisher)


cdef inline int check_exit(BasePublisher publisher) except -1:
    if publisher.host.has_exited:
        publisher.last_outbox[0] = None
        publisher.on_published_after_exit()
    return 0


cdef tuple encode_with_headers(BasePublisher publisher, object topic, object value, object retain, object headers):
    """Return the message, and the span of its publication or None. The context of that is among the headers."""
    topic = valid_topic(publisher, topic, retain)
    headers = publisher.checked_headers(headers)
    current = tracer
    span = None if current is None or not publisher.may_trace() else current.start_publish(topic, headers)
    try:
        prefix = publisher.encode_headers(headers, None if span is None else span.carrier)
        return encode_message(publisher, topic, value, retain, prefix), span
    except BaseException as error:
        end_span(span, error)
        raise


cdef inline Delivery encode_message(BasePublisher publisher, object topic, object value, object retain, bytes prefix):
    """Until the first try to route the message, ``is_retained`` says that it is to be retained."""
    if topic is not last_valid_topic or retain is not False:
        topic = valid_topic(publisher, topic, retain)
    cdef Delivery message = new_delivery(<str>topic, encode_payload(value, publisher.allocate, prefix), "")
    message.is_retained = retain is True
    return message


cdef object valid_topic(BasePublisher publisher, object topic, object retain):
    """Return the topic as a plain ``str``, and remember it. Raises ConfigError."""
    global last_valid_topic
    if retain is not False or type(topic) is not str or not PySet_Contains(valid_topics, topic):
        topic = publisher.checked(topic, retain)
        if len(valid_topics) >= VALID_TOPICS_MAX:
            valid_topics.clear()
        valid_topics.add(topic)
    if not FREE_THREADED:
        last_valid_topic = topic
    return topic


cdef inline bint offer_plain_message(BaseOutbox outbox, Delivery message) except -1:
    return (is_usable(outbox) and not message.is_retained and admit_message(outbox, message)
            and offer_message(outbox, message))


cdef BaseOutbox current_outbox(BasePublisher publisher):
    """Return the outbox of the attachment that the Bus has now, or None."""
    attachment = publisher.lifetime.current
    cdef BaseOutbox outbox = None if attachment is None else attachment.outbox
    publisher.last_outbox[0] = outbox
    return outbox


cdef object publish_prepared(QuickCoroutine call):
    cdef Delivery message = <Delivery>call.argument
    cdef BaseOutbox outbox = <BaseOutbox>shared_item((<BasePublisher>call.owner).last_outbox, 0)
    message.time_ns = wall_clock_ns()
    if not is_usable(outbox):
        outbox = current_outbox(<BasePublisher>call.owner)
        if not is_usable(outbox):
            return await_slow_path(call)
    cdef double now_s = clock_s(outbox.scheduler)
    cdef bint is_last = outbox.turns.is_over_at(now_s)
    if message.is_retained or not admit_message(outbox, message):
        return await_slow_path(call)
    if is_other_thread(outbox.scheduler):
        if not offer_message(outbox, message):
            return await_slow_path(call)
    elif not route_at_once(outbox, message, now_s, is_last):
        return await_slow_path(call)
    elif outbox.turns.calls_count % EARLY_FRAME_CALLS == 0:
        send_early_frames(outbox)
    if is_last:
        if outbox.turns.calls_count < TASK_TURN_CALLS_MAX:      # the task has paused
            outbox.early_frames_count = 0
        call.argument = outbox.turns
        call.next_step = begin_next_turn
    return None


cdef object publish_in_span(QuickCoroutine call):
    message, span = call.argument
    call.rest = span.end_after(quick_coroutine(call.name, publish_prepared, call.owner, message))


cdef object await_slow_path(QuickCoroutine call):
    call.rest = call.owner.await_slow_path(call.argument)


cdef object begin_next_turn(QuickCoroutine call):
    (<Turns>call.argument).begin()


# --- with ``wait=True``

cdef inline object checked_wait(BasePublisher publisher, object wait, object timeout_s, object queue):
    """Return the timeout, which is infinite for None. Raises ConfigError."""
    if queue is not None and type(queue) is not str:
        return publisher.checked_wait(wait, timeout_s, queue)
    if wait is True and timeout_s is None:
        return FOREVER
    if wait is True and type(timeout_s) in (float, int) and 0 <= timeout_s < SLEEP_S_MAX:
        return timeout_s
    return publisher.checked_wait(wait, timeout_s, queue)


cdef int publish_waiting(BasePublisher publisher, object topic, object value, object retain, object headers,
                         object timeout_s, object queue) except -1:
    if headers is None and tracer is None:
        return submit_waiting(publisher, encode_message(publisher, topic, value, retain, None), timeout_s, queue)
    message, span = encode_with_headers(publisher, topic, value, retain, headers)
    try:
        submit_waiting(publisher, message, timeout_s, queue)
    except BaseException as error:
        end_span(span, error)
        raise
    end_span(span, None)
    return 0


cdef inline int submit_waiting(BasePublisher publisher, Delivery message, object timeout_s, object queue) except -1:
    cdef BaseOutbox outbox = <BaseOutbox>shared_item(publisher.last_outbox, 0)
    message.time_ns = wall_clock_ns()
    if is_usable(outbox) and not message.is_retained and is_other_thread(outbox.scheduler):
        if offer_booked(outbox, message, queue):
            return 0
    publisher.wait_for_room(message, timeout_s, queue)
    current_outbox(publisher)
    return check_exit(publisher)


cdef object prepare_waiting(BasePublisher publisher, object topic, object value, object retain, object headers,
                            object timeout_s, object queue):
    span = None
    if headers is None and tracer is None:
        message = encode_message(publisher, topic, value, retain, None)
    else:
        message, span = encode_with_headers(publisher, topic, value, retain, headers)
    argument = (message, timeout_s, queue)
    if span is not None:
        return quick_coroutine("AsyncBus.publish", publish_waiting_in_span, publisher, (argument, span))
    return quick_coroutine("AsyncBus.publish", publish_prepared_waiting, publisher, argument)


cdef object publish_waiting_in_span(QuickCoroutine call):
    argument, span = call.argument
    call.rest = span.end_after(quick_coroutine(call.name, publish_prepared_waiting, call.owner, argument))


cdef object publish_prepared_waiting(QuickCoroutine call):
    cdef BaseOutbox outbox = <BaseOutbox>shared_item((<BasePublisher>call.owner).last_outbox, 0)
    cdef double now_s
    message, timeout_s, queue = <tuple>call.argument
    if not is_usable(outbox):
        outbox = current_outbox(<BasePublisher>call.owner)
    if is_usable(outbox):
        now_s = clock_s(outbox.scheduler)
        if offer_waiting_message(outbox, <Delivery>message, queue, now_s):
            if outbox.turns.is_over_at(now_s):
                call.argument = outbox.turns
                call.next_step = begin_next_turn
            return None
    call.rest = call.owner.await_room(message, timeout_s, queue)


cdef inline bint offer_waiting_message(BaseOutbox outbox, Delivery message, object queue, double now_s) except -1:
    if message.is_retained:
        return False
    message.time_ns = wall_clock_ns()
    if is_other_thread(outbox.scheduler):
        return offer_booked(outbox, message, queue)
    return route_booked_at_once(outbox, message, queue, now_s)


# --- calls without a frame

cdef extern from *:
    """
    #define zc_set_vectorcall(function, call) \\
        PyFunction_SetVectorcall((PyFunctionObject *)(function), (vectorcallfunc)(call))
    """
    void zc_set_vectorcall(object function, void* call) noexcept
    void* PyVectorcall_Function(object function) noexcept
    Py_ssize_t PyVectorcall_NARGS(size_t count) noexcept
    PyFrameObject* PyEval_GetFrame() noexcept

ctypedef object (*Vectorcall)(object, PyObject**, size_t, PyObject*)

cdef Vectorcall call_with_frame = NULL  # how Python calls any of its functions
cdef object WAIT_KEYWORD = sys.intern("wait")


def skip_frame_of_publish(method):
    """Decorate ``publish`` of Bus or AsyncBus, whose body must only call ``publish`` or ``prepare`` of its publisher.

    Every call but ``publish(topic, value)``, with or without ``wait=``, still runs that body. So does a call whose
    ``await`` is in doubt.
    """
    global call_with_frame
    if not PyFunction_Check(method):
        raise TypeError(f"{method!r} is no Python function")
    if call_with_frame == NULL:
        call_with_frame = <Vectorcall>PyVectorcall_Function(method)
    zc_set_vectorcall(method, <void*>call_async_publish if inspect.iscoroutinefunction(method) else <void*>call_publish)
    return method


cdef object call_publish(object method, PyObject** arguments, size_t count, PyObject* keywords):
    cdef BasePublisher publisher = publisher_of_usual_call(arguments, count, keywords)
    if publisher is None or (running_loop() is not None and is_awaited_here(publisher.await_checks)):
        return call_with_frame(method, arguments, count, keywords)
    wait = None if keywords == NULL else <object>arguments[3]
    publish_blocking(publisher, <object>arguments[1], <object>arguments[2], False, None, wait, None, None)


cdef object call_async_publish(object method, PyObject** arguments, size_t count, PyObject* keywords):
    cdef BasePublisher publisher = publisher_of_usual_call(arguments, count, keywords)
    if publisher is None or not is_awaited_here(publisher.await_checks):
        return call_with_frame(method, arguments, count, keywords)
    wait = None if keywords == NULL else <object>arguments[3]
    return prepare_publish(publisher, <object>arguments[1], <object>arguments[2], False, None, wait, None, None)


cdef inline BasePublisher publisher_of_usual_call(PyObject** arguments, size_t count, PyObject* keywords):
    if PyVectorcall_NARGS(count) != 3:
        return None
    if keywords != NULL and (PyTuple_GET_SIZE(<object>keywords) != 1
                             or PyTuple_GET_ITEM(<object>keywords, 0) != <PyObject*>WAIT_KEYWORD):
        return None
    publisher = (<object>arguments[0])._publisher
    return <BasePublisher>publisher if isinstance(publisher, BasePublisher) else None


cdef inline bint is_awaited_here(BaseAwaitChecks checks) except -1:
    """Whether the innermost frame is about to await the result of its call."""
    cdef PyFrameObject* caller = PyEval_GetFrame()
    return caller != NULL and awaits_result(checks, <object><PyObject*>caller)


def allocate_slot(memory, size_bytes):
    """Return a slot of the arena of ``memory``, or None. Unlike Python code, this lets no code of the program run."""
    arena = memory.arena
    return None if arena is None else arena.allocate(size_bytes)
