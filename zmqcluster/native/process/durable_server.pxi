# A durable server: a reply is sent only after the changes that it may show are committed.
#
#    handler ──> settle(server, call, reply) ──False──> reply now: all is saved
#                          └────True──> held ──> on_saved() ──> the reply leaves
#
# ``settle`` compares the state with the one that was saved last, so it is called after every message. The server keeps
# handling messages during the commit. When it is told to stop, ``on_exit(server, reason)`` waits for the rest, within
# the time of any cleanup.
#
# The servers that have changed wait in the ``ChangeQueue`` of their node, and the state writer commits them in batches.
# The memory that they hold meanwhile is bounded: see durable_backlog.pxi.
#
# A server that may be stale waits there even without a change, so that the writer checks its revision before it
# replies. That check is numbered like a change. See durable/commit/staleness.py for when this applies.

cdef extern from *:
    """
    #define zc_is_unhashable(object) (Py_TYPE(object)->tp_hash == PyObject_HashNotImplemented)
    #define zc_has_heap_type(object) PyType_HasFeature(Py_TYPE(object), Py_TPFLAGS_HEAPTYPE)
    #define zc_is_frozen_collection(object) (PyTuple_Check(object) || PyFrozenSet_Check(object))
    #define zc_class_of(object) ((PyObject*)Py_TYPE(object))
    #define zc_has_instance_dict(object) (Py_TYPE(object)->tp_dictoffset != 0)
    """
    bint zc_is_unhashable(PyObject* value)
    bint zc_has_heap_type(PyObject* value)
    bint zc_is_frozen_collection(PyObject* value)
    bint zc_has_instance_dict(PyObject* value)
    PyObject* zc_class_of(PyObject* value)
    int zc_visit_parts "zc_visit_referents"(object value, int (*visit)(PyObject*, void*) except -1, void* arg) except -1

STATE_WRITER = "durable.state_writer"       # its key in ``node_local``


cdef object reply_of_now(object value):
    """Return a copy of a reply, which may be a part of the state: it must show no change that may still be lost."""
    if is_scalar(value) or isinstance(value, ServerAction):
        return value
    try:
        return copy_message(value)
    except ClusterError:                        # a part of the state can be encoded
        return value


cdef inline bint is_durable(Process process) noexcept:
    return process is not None and process.behaviour is not None and process.behaviour.is_durable


cdef inline CommitTracker state_of(object server):
    cdef PyObject* found = slot_of_server(server, SAVED_OFFSET)
    return server._saved if found == NULL else <object>found


cdef bint settle_result(Process process, object message, object value) except -1:
    """Save what the handler of ``message`` has changed. Returns whether nothing is left to do for its result."""
    cdef Call call = None
    cdef CommitTracker state = state_of(process.server)
    cdef bint is_settled = True
    cdef uint64_t changes_before = state.change_number
    cdef bint has_reply = type(message) is Call and (
        is_scalar(value) or not (isinstance(value, ServerAction) or is_action_class(value)))
    if has_reply and (<Call>message).state == OPEN and not (<Call>message).is_held:
        call = message
    if type(value) is not Refusal:
        state.kept_objects = None
    try:
        if state.rows is not None and state.rows.reads is not None:
            state.rows.reads.check(value)       # see durable/rows/collection.py
        if call is not None and PySet_Contains(process.behaviour.read_only, call.method):
            is_settled = state.is_exclusive
            is_held = settle_read(process, state, call, value)
        else:
            is_held = state.settle(process.server, call, value)
            if state.receipt is not None:
                send_receipt(state)
            elif message is not None and type(message) is not Call and not isinstance(message, LocalMessage):
                state.unretried_count += state.change_number != changes_before and is_unretried(message)
                state.check_if_due()            # it has no reply to hold, but a stale server must not keep running
        if has_reply and (<Call>message).is_held and value is not None:
            raise AlreadyReplied(repr(message))
    except Exception as error:
        handle_exception(process, message, error)
        return 1
    if call is not None:
        call.is_held = is_held
    state.kept_objects = None
    state.is_exclusive = is_settled and has_exclusive_state(process, state)
    if holds_too_much(state):
        pause_until_saved(process, state)
    return has_reply and (<Call>message).is_held


cdef enum:                                      # the first three are those of native/mutability.py
    PART_ATOMIC = 0
    PART_FROZEN = 1
    PART_MUTABLE = 2
    PART_UNCLASSIFIED = 3


cdef dict mutabilities = {}                     # by the id of a hashable class: its mutability, and the class


cdef int known_mutability(PyObject* value) except -1:
    """It runs no Python code."""
    if zc_is_unhashable(value):
        return PART_MUTABLE
    if zc_is_frozen_collection(value):
        return PART_FROZEN
    if not zc_has_heap_type(value):
        return PART_ATOMIC
    known = mutabilities.get(<size_t>zc_class_of(value))
    if known is None:
        return PART_UNCLASSIFIED
    return (<tuple>known)[0]


cdef int classify_mutability(object cls) except -1:
    mutabilities[<size_t><PyObject*>cls] = (int(mutability_of(cls)), cls)
    return 0


cdef inline bint is_mutable(object value) except -1:
    if is_scalar(value):
        return False
    if known_mutability(<PyObject*>value) == PART_UNCLASSIFIED:
        classify_mutability(type(value))
    return known_mutability(<PyObject*>value) == PART_MUTABLE


cdef bint has_exclusive_state(Process process, CommitTracker state) except -1:
    """Whether no task or callback has the server, a Log or Table of it, or the mutable value of a field."""
    cdef PyObject* value
    if Py_REFCNT(<PyObject*>process.server) != 1:
        return False
    if state.rows is not None:
        source = state.rows.reads               # each Log and Table refers to it
        if source is not None and Py_REFCNT(<PyObject*>source) > 2:
            return False
    attributes = state.hidden_attributes or process.server.__dict__
    for name in <tuple>state.fields.names:
        value = PyDict_GetItemWithError(<PyObject*>attributes, <PyObject*>name)
        if value != NULL and Py_REFCNT(value) > 1 and is_mutable(<object>value):
            return False
    return True


cdef struct PartSearch:
    PyObject* found                             # a set of ids
    PyObject* unclassified                      # NULL, or a reference to a class whose mutability is not known yet
    int depth
    bint has_found                              # within the object whose parts are being visited
    bint is_in_shared_frozen                    # whoever has that object, such as a tuple, also has its parts


cdef enum:
    PART_DEPTH_MAX = 256                        # twice the encoder's limit, because an instance may have a dict


cpdef set shared_parts(object value):
    """Return the ids of the mutable objects within ``value`` that have a second reference, and of their containers."""
    cdef set found
    cdef PartSearch search
    while True:
        found = set()
        search = PartSearch(<PyObject*>found, NULL, 0, False, False)
        search_parts(value, &search)
        if end_search(&search):
            return found


cdef bint end_search(PartSearch* search) except -1:
    """Return whether the search is complete. If not, classify the class that it has skipped."""
    if search.unclassified == NULL:
        return True
    cls = <object>search.unclassified
    Py_DECREF(cls)
    classify_mutability(cls)
    return False


cdef int search_parts(object value, PartSearch* search) except -1:
    if search.depth == PART_DEPTH_MAX or not PyObject_IS_GC(<PyObject*>value) or zc_is_code(value):
        return 0
    search.depth += 1
    with cython.critical_section(value):
        zc_visit_parts(value, visit_part, search)
    search.depth -= 1
    return 0


cdef int visit_part(PyObject* part, void* argument) except -1:
    """It runs no Python code, so the container cannot change. It visits a shared object once, so a cycle ends."""
    cdef PartSearch* search = <PartSearch*>argument
    cdef bint has_found = search.has_found
    if not PyObject_IS_GC(part) and not zc_is_unhashable(part) and not zc_has_heap_type(part):
        return 0
    search.has_found = False
    if Py_REFCNT(part) > 1 or search.is_in_shared_frozen:
        visit_shared_part(part, search)
    else:
        search_parts(<object>part, search)
        if search.has_found:
            (<set>search.found).add(<size_t>part)
    search.has_found = search.has_found or has_found
    return 0


cdef int visit_shared_part(PyObject* part, PartSearch* search) except -1:
    """A frozen part counts only if it contains a mutable one, because constants are shared all the time."""
    cdef bint was_in_shared_frozen = search.is_in_shared_frozen
    cdef int mutability = known_mutability(part)
    if mutability == PART_UNCLASSIFIED and search.unclassified == NULL:
        search.unclassified = zc_class_of(part)
        Py_INCREF(<object>search.unclassified)
    if mutability == PART_UNCLASSIFIED or mutability == PART_ATOMIC:
        return 0
    if <size_t>part in <set>search.found:
        search.has_found = True
        return 0
    (<set>search.found).add(<size_t>part)
    search.is_in_shared_frozen = mutability == PART_FROZEN
    search_parts(frozen_contents(<object>part) if mutability == PART_FROZEN else <object>part, search)
    search.is_in_shared_frozen = was_in_shared_frozen
    if mutability == PART_MUTABLE:
        search.has_found = True
    elif not search.has_found:
        (<set>search.found).discard(<size_t>part)
    return 0


cdef object frozen_contents(object value):
    """Return the dict with the fields of a frozen record, which is no mutable part of the record; or else ``value``."""
    if zc_is_frozen_collection(<PyObject*>value) or not zc_has_instance_dict(<PyObject*>value):
        return value
    return PyObject_GenericGetDict(value, NULL) or value


cdef bint has_shared_parts(Process process, CommitTracker state) except -1:
    """Whether a task, a callback or another attribute may have a mutable object that is nested within a field."""
    cdef PyObject* value
    cdef PartSearch search
    cdef set found
    attributes = state.hidden_attributes or process.server.__dict__
    for name in <tuple>state.fields.names:
        value = PyDict_GetItemWithError(<PyObject*>attributes, <PyObject*>name)
        if value != NULL and PyObject_IS_GC(value):
            found = set()
            search = PartSearch(<PyObject*>found, NULL, 0, False, False)
            visit_part(value, &search)
            if not end_search(&search) or search.has_found:
                return True
    return False


cdef inline bint may_roll_back(Process process, CommitTracker state, Call call) except -1:
    return state.fields.roll_back_refusals and not PySet_Contains(process.behaviour.read_only, call.method)


cdef int prepare_rollback(Process process, CommitTracker state) except -1:
    """Before a call, settle what a task has changed since the last message, so that a refusal does not undo that.

    This is a second encoding for the call, which a server avoids if its state was exclusive after its last message,
    and has no shared parts now.
    """
    state.kept_objects = None
    state.settle(process.server, None, None)
    state.is_exclusive = has_exclusive_state(process, state) and not has_shared_parts(process, state)
    if not state.is_exclusive:
        state.on_shared_call(process.server)
    return 0


cdef bint settle_read(Process process, CommitTracker state, Call call, object value) except -1:
    """As ``settle``, after a method that is declared read-only. Only the test kit compares the state then."""
    if (process.scheduler.virtual or process.scheduler.copy_messages) and state.has_changed(process.server):
        raise UsageError(f"{process.behaviour.name}.{call.method} is declared read-only, and has changed the state: "
                         "remove read_only=True, or the change")
    state.mark_used()
    return state.hold(call, value)


cdef inline bint may_show_state(Call call) noexcept:
    """Whether an explicit ``reply()`` may show the state of a durable server: the replying or the called one."""
    return is_durable(running_process()) or is_durable(call.callee)


cdef bint hold_reply(Call call, object value) except -1:
    """As ``settle_result``, for an explicit ``reply()`` for which ``may_show_state`` is true."""
    cdef CommitTracker state
    cdef Process running = running_process()
    if is_durable(running):
        state = state_of(running.server)
        call.is_held = state.withhold(running.server, call, value) or state.settle(running.server, call, value)
    else:
        state = state_of(call.callee.server)
        state.writer.read_clock()
        call.is_held = state.hold(call, value)
    return call.is_held


cdef bint waits_for_store(Process process) except -1:
    """Keep a server whose handler was ended until its earlier changes are saved; return whether there are any."""
    state = getattr(process.server, "_saved", None)     # None: it was being loaded
    if state is None or not state.has_unsaved():
        return False
    process.coroutine = state.wait()
    process.phase = SLOW_PATH
    enqueue(process)
    return True


cdef int end_state(Process process) except -1:
    """Tell the state of a durable server that its process has exited. An end callback would take 270 bytes."""
    cdef CommitTracker state = getattr(process.server, "_saved", None)
    if state is not None and state.order is not None:
        try:
            if state.is_refused and type(process.outcome) is Superseded:
                fail_interrupted_call(process, state)
            state.on_exit()
        except Exception as error:
            process.scheduler.report_error(f"zmqcluster: the state of {process!r} failed at its exit", error)
    return 0


cdef Call running_call(Process process, CommitTracker state):
    """The call whose handler is running, or the receipt of such a cast."""
    return process.current_message if process is not None and type(process.current_message) is Call else state.receipt


cdef int fail_interrupted_call(Process process, CommitTracker state) except -1:
    """A stale instance has stopped in a handler. Its call can be retried as a held one is, if none of it is saved."""
    cdef Call call = running_call(process, state)
    if call is not None and call.state == OPEN and not call.is_held and state.stored_number <= call.changes_before:
        call.fail_with(errors.NotSaved(*state.store_key))
    return 0


cdef int begin_last_save(Process process) except -1:
    """Keep an exiting server until its state is saved."""
    process.exiting = 0
    process.flags |= CLEANING_UP
    process.coroutine = process.behaviour.on_exit(process.server, process.outcome)
    process.phase = SLOW_PATH
    step(process)
    return 0
