# Which subscribers of a node share the object of a broadcast, and which get a copy each.
#
#    the broadcast                                          its subscribers get
#    of a durable worker, on any node                       a copy each, unless it is immutable
#    from another node, with an array or a bytearray in it  a copy each
#    any other from another node                            one decoded object
#    any other of this node                                 the publisher's object; with ``copy_messages``, one copy
#
# With many subscribers, each copy is made when its subscriber takes the message. Until then their mailboxes share one
# PendingCopy, so a subscriber that is stuck or lags costs neither memory nor decoding.
#
# Between nodes, the head of a worker's broadcast has a length of 32 bits, where the encoder writes one of 8 bits. Nodes
# of 0.4 read both, but no further field. A head above 255 bytes has that form anyway, which only costs copies.

cdef extern from "string.h":
    void* memmem(const void* text, size_t text_bytes, const void* part, size_t part_bytes) noexcept nogil
    void* memmove(void* target, const void* source, size_t size_bytes) noexcept nogil

cdef enum:
    EXTENSION_8 = 0xc7                  # tags of msgpack
    EXTENSION_32 = 0xc9
    MARK_BYTES = 3                      # by which the second form is longer
    EAGER_COPIES_MAX = 2                # a PendingCopy holds the message twice

cdef tuple ARRAY_TAGS = (b"numpy.ndarray", b"numpy.void", b"bytearray")     # one is in each encoded writable buffer


@cython.final
cdef class PendingCopy:
    """Stands for a broadcast in mailboxes. Whatever takes a message from a mailbox calls ``as_taken``."""
    cdef object preview                 # what a selective receive examines
    cdef object make_copy
    cdef bint has_pattern


cdef inline object as_taken(object message):
    if type(message) is not PendingCopy:
        return message
    cdef PendingCopy pending = <PendingCopy>message
    if pending.has_pattern:
        return (pending.preview[0], pending.make_copy())
    return pending.make_copy()


cdef inline PyObject* preview_of(PyObject* message) noexcept:
    if type(<object>message) is PendingCopy:
        return <PyObject*>(<PendingCopy>message).preview
    return message


cdef int mark_if_of_worker(Buffer* buffer, size_t head_offset) except -1:
    """Mark the broadcast that fills ``buffer`` from ``head_offset`` on, if a worker is running."""
    if <uint8_t>buffer.bytes[head_offset] != EXTENSION_8 or not is_worker_running():
        return 0
    reserve(buffer, MARK_BYTES)
    cdef char* head = buffer.bytes + head_offset
    cdef uint8_t head_bytes = <uint8_t>head[1]
    memmove(head + 5, head + 2, buffer.used - head_offset - 2)
    head[0] = <char>EXTENSION_32
    store32(head + 1, head_bytes)
    buffer.used += MARK_BYTES
    return 0


cdef int deliver_local(Scheduler scheduler, tuple route, object key, object message, object skipped) except -1:
    """Deliver a broadcast of the running code."""
    if not route:
        return 0
    if scheduler.copy_messages and count_receivers(route, skipped) > 0:
        message = copy_message(message)
    if is_worker_running() and not is_immutable(message):
        make_copy = copier_of(message)
        return deliver_copies(scheduler, route, key, make_copy(), make_copy, skipped)
    return deliver_shared(scheduler, route, key, message, skipped)


cdef int deliver_decoded(Routes routes, tuple route, object key, object message, object skipped, const char* head,
                         const char* payload, const char* end) except -1:
    """Deliver a broadcast of another node. ``message`` was decoded from the bytes between ``payload`` and ``end``."""
    if has_one_receiver(route) or is_immutable(message):
        return deliver_shared(routes.scheduler, route, key, message, skipped)
    if <uint8_t>head[0] == EXTENSION_32 or may_have_array(payload, end - payload):
        return deliver_copies(routes.scheduler, route, key, message, partial(decode, payload[:end - payload]), skipped)
    return deliver_shared(routes.scheduler, route, key, message, skipped)


cdef inline int deliver_shared(Scheduler scheduler, tuple route, object key, object message, object skipped) except -1:
    if not scheduler.copy_messages:
        return deliver_route(scheduler, route, key, message, skipped)
    scheduler.copy_messages = False     # a copy for each would hide from a test that its subscribers share the object
    try:
        return deliver_route(scheduler, route, key, message, skipped)
    finally:
        scheduler.copy_messages = True


cdef int deliver_copies(Scheduler scheduler, tuple route, object key, object first, object make_copy,
                        object skipped) except -1:
    """Deliver ``first`` to one receiver, and a result of ``make_copy()`` to each other one."""
    cdef Receivers receivers
    cdef bint is_first = True
    if count_receivers(route, None) > EAGER_COPIES_MAX and not is_read_by_mailbox(first):
        return deliver_pending(scheduler, route, key, first, make_copy, skipped)
    for receivers in route:
        for pid in receivers.pids:
            if skipped is not None and pid == skipped:
                continue
            message = first if is_first else make_copy()
            is_first = False
            if receivers.has_pattern:
                message = (key, message)
            deliver_to_receiver(scheduler, receivers, <Pid?>pid, message)
    return 0


cdef int deliver_pending(Scheduler scheduler, tuple route, object key, object preview, object make_copy,
                         object skipped) except -1:
    cdef Receivers receivers
    cdef PendingCopy pending
    for receivers in route:
        pending = PendingCopy.__new__(PendingCopy)
        pending.preview = (key, preview) if receivers.has_pattern else preview
        pending.make_copy = make_copy
        pending.has_pattern = receivers.has_pattern
        deliver_to_receivers(scheduler, receivers, pending, skipped)
    return 0


cdef bint is_read_by_mailbox(object message) except -1:
    """Whether the class of a message decides how it is queued or dispatched."""
    return isinstance(without_topic(message), (Call, Cast, Down, Exit, LocalMessage, UndroppableMessage))


cdef object copier_of(object message):
    """Return a function that makes a copy of a local message."""
    if isinstance(message, LocalMessage):
        return partial(copy_value, message)
    try:
        encoded = encode(message)
        if not is_partial(encoded) and type(decode(encoded)) is type(message):
            return partial(decode, encoded)
    except ClusterError:
        pass                            # within a node, a message need not be encodable
    return partial(copy_data, copy_data(message))   # the worker may change its own before the last copy is made


cdef inline bint is_immutable(object message) except -1:
    return count_parts(message, IMMUTABLE_PARTS_MAX) >= 0


cdef bint may_have_array(const char* payload, size_t size_bytes) except -1:
    """Whether an encoded value has an array at any depth. A text that names one counts too."""
    cdef bytes tag
    for tag in ARRAY_TAGS:
        if memmem(payload, size_bytes, <const char*>tag, len(tag)) != NULL:
            return True
    return False


cdef inline bint has_one_receiver(tuple route) except -1:
    return len(route) == 1 and len((<Receivers?>route[0]).pids) == 1


cdef Py_ssize_t count_receivers(tuple route, object skipped) except -1:
    cdef Receivers receivers
    cdef Py_ssize_t count = 0
    for receivers in route:
        count += len(receivers.pids)
        if skipped is not None:
            count -= receivers.pids.count(skipped)
    return count
