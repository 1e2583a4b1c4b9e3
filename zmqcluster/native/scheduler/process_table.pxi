# The process table: an array indexed by the low half of a process' id, so a look-up is one load and one compare.
#
#    id             generation << 32 | slot                      0 is no process: slot 0 stays free
#    slot in use    an owned pointer to the process
#    free slot      generation << 32 | next free slot << 1 | 1   the last bit tells them apart: pointers are even
#
# The generation of a slot grows with each process in it, so an old id never finds a newer process.
#
# With ``Scheduler.hides_processes`` the garbage collector does not see a process and its server, or its coroutine and
# context, while they are in the table: they are alive, and all that they refer to is alive for it too. To find that out
# takes a microsecond for each, again and again, and the event loop stands still meanwhile.
#
# CPython crashes when it frees a hidden coroutine or context. A process therefore releases its coroutine only through
# ``take_coroutine``, and keeps its context, unless it is a server. Without the GIL a coroutine stays visible: its
# frame does not count its references to functions and classes, which would be freed if the collector did not see them.

ctypedef uint64_t Slot

# Each page that is written for the first time blocks the loop for microseconds, so a large table grows in small steps,
# and is never copied: glibc maps a block of MAPPED_BYTES separately, and only the pages in use take memory.
cdef uint32_t GROWTH_SLOTS_MAX = 8192
cdef size_t MAPPED_BYTES = 32 * 1024 * 1024

cdef struct Table:
    Slot* slots
    uint32_t capacity
    uint32_t first_free             # 0: none
    uint32_t used


cdef inline Slot free_slot(uint64_t generation, uint64_t next_free) noexcept:
    return (generation & 0xFFFFFFFF) << 32 | next_free << 1 | 1


cdef inline PyObject* table_at(Table* table, uint32_t slot) noexcept:
    """The process in a slot below ``capacity``, borrowed; NULL when the slot is free."""
    return NULL if table.slots[slot] & 1 else <PyObject*>table.slots[slot]


cdef inline PyObject* table_find(Table* table, uint64_t id) noexcept:
    """The process with this id, borrowed; NULL when it has ended."""
    cdef uint32_t slot = <uint32_t>id
    cdef PyObject* found = table_at(table, slot) if slot < table.capacity else NULL
    return found if found != NULL and (<Process>found).id == id else NULL


cdef int table_add(Table* table, Process process) except -1:
    """Put ``process`` into a free slot, and set its id."""
    cdef uint32_t slot
    if table.first_free == 0:
        table_grow(table, &process.scheduler.table_lock)
    slot = table.first_free
    table.first_free = <uint32_t>table.slots[slot] >> 1
    process.id = table.slots[slot] >> 32 << 32 | slot
    process.sender_id = process.id
    Py_INCREF(process)
    lock(&process.scheduler.table_lock)
    table.slots[slot] = <Slot><PyObject*>process
    unlock(&process.scheduler.table_lock)
    table.used += 1
    if process.scheduler.hides_processes:
        hide_process(process)
    return 0


cdef void hide_process(Process process) noexcept:
    PyObject_GC_UnTrack(<PyObject*>process)
    if PyObject_IS_GC(<PyObject*>process.server):
        PyObject_GC_UnTrack(<PyObject*>process.server)
    # Without the GIL a frame does not count all its references, so the collector must see it to keep them alive.
    if not FREE_THREADED and process.phase == COROUTINE and PyCoro_CheckExact(process.coroutine):
        PyObject_GC_UnTrack(<PyObject*>process.coroutine)
        PyObject_GC_UnTrack(<PyObject*>process.context)


cdef void show_process(Process process) noexcept:
    """Undo ``hide_process``: from now on all of this may be part of a cycle that nobody uses."""
    show_to_collector(process)
    show_to_collector(process.server)
    show_coroutine(process)


cdef inline void show_coroutine(Process process) noexcept:
    if process.phase == COROUTINE and process.coroutine is not None:
        show_to_collector(process.coroutine)
        show_to_collector(process.context)


cdef inline object take_coroutine(Process process):
    """Remove the coroutine of a process, and return it."""
    show_coroutine(process)
    coroutine, process.coroutine = process.coroutine, None
    return coroutine


cdef void show_to_collector(object hidden) noexcept:
    if PyObject_IS_GC(<PyObject*>hidden) and not PyObject_GC_IsTracked(hidden):
        PyObject_GC_Track(<PyObject*>hidden)


cdef int table_grow(Table* table, Mutex* mutex) except -1:
    """Double the table, by GROWTH_SLOTS_MAX at most."""
    cdef uint32_t capacity = 64 if table.capacity == 0 else table.capacity + min(table.capacity, GROWTH_SLOTS_MAX)
    cdef size_t size_bytes = capacity * sizeof(Slot)
    cdef uint32_t slot
    if capacity > 2 * GROWTH_SLOTS_MAX:
        size_bytes = max(size_bytes, MAPPED_BYTES)
    lock(mutex)
    cdef Slot* slots = <Slot*>realloc(table.slots, size_bytes)
    if slots == NULL:
        unlock(mutex)
        raise MemoryError
    table.slots = slots
    slots[0] = free_slot(0, 0)
    for slot in range(capacity - 1, max(table.capacity, <uint32_t>1) - 1, -1):
        slots[slot] = free_slot(0, table.first_free)
        table.first_free = slot
    table.capacity = capacity
    unlock(mutex)
    return 0


cdef bint table_remove(Table* table, Process process) except -1:
    """Free the slot of ``process``; return whether it had one."""
    cdef uint32_t slot = <uint32_t>process.id
    if table_find(table, process.id) != <PyObject*>process:
        return False
    lock(&process.scheduler.table_lock)
    table.slots[slot] = free_slot((process.id >> 32) + 1, table.first_free)
    unlock(&process.scheduler.table_lock)
    table.first_free = slot
    table.used -= 1
    if process.scheduler.hides_processes:
        show_process(process)
    Py_DECREF(process)
    return True


cdef void table_clear(Table* table) noexcept:
    cdef uint32_t slot
    cdef Table old = table[0]
    table[0] = Table(NULL, 0, 0, 0)
    for slot in range(1, old.capacity):
        if table_at(&old, slot) != NULL:
            show_coroutine(<Process>table_at(&old, slot))
            Py_XDECREF(table_at(&old, slot))
    free(old.slots)


cdef list table_list(Table* table):
    """All processes, in the order of their slots."""
    cdef uint32_t slot
    cdef list found = []
    for slot in range(1, table.capacity):
        if table_at(table, slot) != NULL:
            found.append(<object>table_at(table, slot))
    return found
