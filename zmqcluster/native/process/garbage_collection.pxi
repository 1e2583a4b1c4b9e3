# Garbage collection of what is behind raw pointers: the messages in a ring and the processes in the table. Cython
# visits the object fields of a class only, so a cycle through these (a message that refers to its own process) would
# never be freed. Therefore tp_traverse and tp_clear of the classes with such pointers are wrapped once, at import.
#
# A Runnable reports its reference to the scheduler, but never clears it: when it is freed, its timer may still be on
# the wheel, and code that runs then may reply to a call. The scheduler breaks such a cycle.

cdef extern from *:
    """
    typedef struct { traverseproc traverse; inquiry clear; } zc_slots;
    static zc_slots zc_runnable, zc_process, zc_scheduler, zc_mailbox;
    static void zc_wrap(PyTypeObject *type, zc_slots *saved, traverseproc traverse, inquiry clear) {
        saved->traverse = type->tp_traverse;
        saved->clear = type->tp_clear;
        type->tp_traverse = traverse;
        if (clear) type->tp_clear = clear;
        PyType_Modified(type);
    }
    static int zc_traverse(PyObject *object, visitproc visit, void *arg) {
        return Py_TYPE(object)->tp_traverse(object, visit, arg);
    }
    static int zc_traverse_rest(zc_slots *saved, PyObject *object, visitproc visit, void *arg) {
        return saved->traverse ? saved->traverse(object, visit, arg) : 0;
    }
    static int zc_clear_rest(zc_slots *saved, PyObject *object) {
        return saved->clear ? saved->clear(object) : 0;
    }
    """
    ctypedef int (*c_visit "visitproc")(PyObject*, void*) noexcept
    ctypedef int (*c_traverse "traverseproc")(PyObject*, c_visit, void*) noexcept
    ctypedef int (*c_clear "inquiry")(PyObject*) noexcept
    ctypedef struct zc_slots:
        pass
    zc_slots zc_runnable, zc_process, zc_scheduler, zc_mailbox
    void zc_wrap(PyTypeObject*, zc_slots*, c_traverse, c_clear)
    int zc_traverse(PyObject*, c_visit, void*) noexcept
    int zc_traverse_rest(zc_slots*, PyObject*, c_visit, void*) noexcept
    int zc_clear_rest(zc_slots*, PyObject*) noexcept


cdef int visit_message(PyObject* message, c_visit visit, void* arg) noexcept:
    """Visit a message. A Cast is not tracked: if only the ring refers to it, its contents are visited instead."""
    cdef int stop
    if not isinstance(<object>message, Cast):
        return visit(message, arg)
    if Py_REFCNT(message) > 1:
        return 0
    stop = visit(<PyObject*>(<Cast>message).request, arg) or visit(<PyObject*>(<Cast>message).keywords, arg)
    if stop == 0 and type(<object>message) is TracedCast:
        stop = visit(<PyObject*>(<TracedCast>message).context, arg)
    return stop


cdef int visit_ring(Ring* ring, c_visit visit, void* arg) noexcept:
    cdef uint32_t position
    cdef PyObject* message
    cdef int stop
    for position in range(ring.used):
        message = ring_at(ring, position)
        if message != NULL:
            stop = visit_message(message, visit, arg)
            if stop:
                return stop
    return 0


cdef int visit_wheel(Wheel* wheel, c_visit visit, void* arg) noexcept:
    """Visit the entries of a wheel that owns them, see timers.pxi."""
    cdef int slot, stop = 0
    cdef TimerEntry* head
    cdef TimerEntry* entry
    for slot in range(LEVELS * SLOTS if wheel.count else 0):
        head = &wheel.heads[slot // SLOTS][slot % SLOTS]
        entry = head.next
        while entry != head and stop == 0:
            stop = visit(<PyObject*>(<char*>entry - TIMER_OFFSET), arg)
            entry = entry.next
    return stop


cdef void clear_wheel(Wheel* wheel) noexcept:
    cdef int slot
    cdef TimerEntry* head
    for slot in range(LEVELS * SLOTS if wheel.count else 0):
        head = &wheel.heads[slot // SLOTS][slot % SLOTS]
        while head.next != head:
            disarm(runnable_of(head.next))


cdef int traverse_runnable(PyObject* object, c_visit visit, void* arg) noexcept:
    """Runnable itself is not collected, but classes derived from it call this first."""
    return visit(<PyObject*>(<Runnable>object).scheduler, arg)


cdef int visit_extras(ProcessExtras extras, c_visit visit, void* arg) noexcept:
    """Visit what the extras of a process refer to. They are not tracked, see ensure_extras."""
    cdef int stop = zc_traverse(<PyObject*>extras, visit, arg)
    cdef EndCallback callback = extras.end_callbacks
    while callback is not None and stop == 0:
        stop = visit(<PyObject*>callback.function, arg)
        callback = callback.next
    return stop


cdef int traverse_process(PyObject* object, c_visit visit, void* arg) noexcept:
    cdef int stop = visit_ring(&(<Process>object).mailbox, visit, arg)
    if stop == 0 and (<Process>object).extras is not None:
        stop = visit_extras((<Process>object).extras, visit, arg)
    return stop if stop else zc_traverse_rest(&zc_process, object, visit, arg)


cdef int clear_process(PyObject* object) noexcept:
    ring_clear(&(<Process>object).mailbox)
    return zc_clear_rest(&zc_process, object)


cdef int traverse_scheduler(PyObject* object, c_visit visit, void* arg) noexcept:
    cdef Scheduler scheduler = <Scheduler>object
    cdef int stop = visit_ring(&scheduler.ready, visit, arg)
    cdef uint32_t slot
    cdef PyObject* process
    if FREE_THREADED and stop == 0:
        stop = visit_wheel(&scheduler.wheel, visit, arg)
    if stop or scheduler.hides_processes:
        return stop if stop else zc_traverse_rest(&zc_scheduler, object, visit, arg)
    for slot in range(1, scheduler.table.capacity):
        process = table_at(&scheduler.table, slot)
        if process != NULL:
            stop = visit(process, arg)
            if stop:
                return stop
    return zc_traverse_rest(&zc_scheduler, object, visit, arg)


cdef int clear_scheduler(PyObject* object) noexcept:
    ring_clear(&(<Scheduler>object).ready)
    table_clear(&(<Scheduler>object).table)
    if FREE_THREADED:
        clear_wheel(&(<Scheduler>object).wheel)
    return zc_clear_rest(&zc_scheduler, object)


cdef int traverse_mailbox(PyObject* object, c_visit visit, void* arg) noexcept:
    cdef int stop = visit_ring(&(<Mailbox>object).ring, visit, arg)
    return stop if stop else zc_traverse_rest(&zc_mailbox, object, visit, arg)


cdef int clear_mailbox(PyObject* object) noexcept:
    ring_clear(&(<Mailbox>object).ring)
    return zc_clear_rest(&zc_mailbox, object)


zc_wrap(<PyTypeObject*>Runnable, &zc_runnable, traverse_runnable, NULL)
zc_wrap(<PyTypeObject*>Process, &zc_process, traverse_process, clear_process)
zc_wrap(<PyTypeObject*>Scheduler, &zc_scheduler, traverse_scheduler, clear_scheduler)
zc_wrap(<PyTypeObject*>Mailbox, &zc_mailbox, traverse_mailbox, clear_mailbox)
