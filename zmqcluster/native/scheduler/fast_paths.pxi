# Fast paths of send, receive, cast, call and typed methods: for positional arguments, and most of them for a process of
# the same node whose mailbox has room.
#
#    zc.send ──> fast_send ──┬─> into the mailbox
#                            └─> send(), the function that Cython has compiled: everything else, and all errors
#
# The compiled functions sort out keywords and count references first, which takes a tenth of a message's time. Here
# pointers are borrowed: the caller holds the arguments, and the process table the receiver.

cdef extern from *:
    """
    typedef PyObject *(*zc_function)(PyObject *, PyObject **, Py_ssize_t, PyObject *);
    static zc_function zc_slow_send, zc_slow_receive, zc_slow_cast, zc_slow_call;
    /* Return ``function``, which Cython has compiled, with another C function, and set ``slow`` to its own one. */
    static PyObject *zc_with_fast_path(PyObject *function, zc_function fast, zc_function *slow) {
        PyCFunctionObject *built_in = (PyCFunctionObject *)function;
        PyMethodDef *definition = PyMem_RawMalloc(sizeof(PyMethodDef));     /* used until the program ends */
        if (definition == NULL) return PyErr_NoMemory();
        *definition = *built_in->m_ml;
        *slow = (zc_function)(void (*)(void))definition->ml_meth;
        definition->ml_meth = (PyCFunction)(void (*)(void))fast;
        return PyCFunction_NewEx(definition, built_in->m_self, built_in->m_module);
    }
    static ternaryfunc zc_replace_call(PyTypeObject *type, ternaryfunc fast) {
        ternaryfunc slow = type->tp_call;
        type->tp_call = fast;
        return slow;
    }
    """
    ctypedef object (*ternaryfunc)(object, object, PyObject*)
    ternaryfunc zc_replace_call(PyTypeObject*, ternaryfunc)
    ctypedef PyObject* (*zc_function)(PyObject*, PyObject**, Py_ssize_t, PyObject*) except NULL
    zc_function zc_slow_send, zc_slow_receive, zc_slow_cast, zc_slow_call
    PyObject* Py_Ellipsis
    object zc_with_fast_path(object, zc_function, zc_function*)


cdef object DEFAULT_TIMEOUT = DEFAULT_TIMEOUT_S


cdef inline PyObject* find_receiver(PyObject* dest) noexcept:
    """The neighbour at ``dest``, if its mailbox has room; NULL for all others."""
    cdef PyObject* found = find_neighbour(<PyObject*>(<Process>running_object).scheduler, dest)
    if (found == NULL or (<Process>found).exiting or (<Process>found).exited
            or (<Process>found).mailbox.used == (<Process>found).mailbox.capacity):
        return NULL
    return found


cdef inline PyObject* put(PyObject* receiver, PyObject* message) except NULL:
    """Append a message, an owned reference. Return None, as send and cast do."""
    cdef Ring* ring = &(<Process>receiver).mailbox
    ring.slots[(ring.head + ring.used) & (ring.capacity - 1)] = message
    ring.used += 1
    if (<Process>receiver).waiting:
        (<Process>receiver).waiting = 0
        enqueue(<Runnable>receiver)
    return new_none()


cdef inline PyObject* new_none() noexcept:
    Py_INCREF(None)
    return Py_None


cdef PyObject* fast_send(PyObject* module, PyObject** arguments, Py_ssize_t count, PyObject* names) except NULL:
    cdef PyObject* receiver = NULL
    if count == 2 and names == NULL and is_in_process():
        receiver = find_receiver(arguments[0])
    if receiver == NULL:
        return zc_slow_send(module, arguments, count, names)
    Py_INCREF(<object>arguments[1])
    return put(receiver, arguments[1])


cdef PyObject* fast_receive(PyObject* module, PyObject** arguments, Py_ssize_t count, PyObject* names) except NULL:
    cdef Process running = running_process()
    if (count or names != NULL or not is_in_process() or running.receive_unawaited
            or running.receive_awaitable is None):
        return zc_slow_receive(module, arguments, count, names)
    running.receive_unawaited = 1
    if FREE_THREADED:
        running.receive_awaitable.thread = current_thread()
    Py_INCREF(running.receive_awaitable)
    return <PyObject*>running.receive_awaitable


cdef PyObject* fast_cast(PyObject* module, PyObject** arguments, Py_ssize_t count, PyObject* names) except NULL:
    cdef PyObject* receiver
    if count != 2 or names != NULL or arguments[1] == Py_Ellipsis or not is_in_process():
        return zc_slow_cast(module, arguments, count, names)
    receiver = find_receiver(arguments[0]) if tracer is None else NULL
    if receiver == NULL:
        cast_to(running_process().scheduler, <object>arguments[0], <object>arguments[1], None, None)
        return new_none()
    cast = new_cast(<object>arguments[1], None, None)
    Py_INCREF(cast)
    return put(receiver, <PyObject*>cast)


cdef PyObject* fast_call(PyObject* module, PyObject** arguments, Py_ssize_t count, PyObject* names) except NULL:
    cdef Call call
    if count != 2 or names != NULL or arguments[1] == Py_Ellipsis or not is_in_process():
        return zc_slow_call(module, arguments, count, names)
    call = call_to((<Process>running_object).scheduler, <object>arguments[0], <object>arguments[1], DEFAULT_TIMEOUT,
                   None, None, HANDLE_CALL)
    Py_INCREF(call)
    return <PyObject*>call


# Typed methods. Their ``__call__`` makes a dict for the keywords, also if there are none.

cdef object fast_typed_call(BoundCall bound, tuple arguments, PyObject* keywords):
    if keywords == NULL and bound.once_key is None:
        return bound.send(arguments, None)
    return slow_typed_call(bound, arguments, keywords)


cdef object fast_typed_cast(BoundCast bound, tuple arguments, PyObject* keywords):
    if keywords != NULL:
        return slow_typed_cast(bound, arguments, keywords)
    bound.send(arguments, None)


cdef ternaryfunc slow_typed_call = zc_replace_call(<PyTypeObject*>BoundCall, <ternaryfunc>fast_typed_call)
cdef ternaryfunc slow_typed_cast = zc_replace_call(<PyTypeObject*>BoundCast, <ternaryfunc>fast_typed_cast)
send = zc_with_fast_path(send, <zc_function>fast_send, &zc_slow_send)
receive = zc_with_fast_path(receive, <zc_function>fast_receive, &zc_slow_receive)
cast = zc_with_fast_path(cast, <zc_function>fast_cast, &zc_slow_cast)
call = zc_with_fast_path(call, <zc_function>fast_call, &zc_slow_call)
