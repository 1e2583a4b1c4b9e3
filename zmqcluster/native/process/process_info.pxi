# The data behind process_info(): the state of a process as a dict.

cdef dict description(Process process):
    cdef ProcessExtras extras = process.extras if process.extras is not None else ProcessExtras.__new__(ProcessExtras)
    return {
        "names": list(extras.names or ()),
        "links": list(extras.links or ()),
        "monitors": [what[0] if type(what) is tuple else what for what in (extras.monitors or {}).values()],
        "watchers": list((extras.watchers or {}).values()),
        "trap_exits": bool(process.bits.traps_exits),
        "aliases": list(extras.aliases or ()),
        "queued": process.mailbox.used - process.mailbox.holes,
        "bound": extras.bound if process.mailbox_rules & HAS_BOUND else None,
        "status": status_of(process),
        "current": frame_of(process.coroutine),
        "memory": memory_of(process),
        "parent": process.parent,
        "label": extras.label if extras.label is not None else code_of(process),
    }


cdef str status_of(Process process):
    if process.flags & SUSPENDED:
        return "suspended"
    if process.stepping:
        return "running"
    if process.queued:
        return "ready"
    return "hibernated" if process.bits.hibernated else "waiting"


cdef object code_of(Process process):
    if process.behaviour is not None:
        return process.behaviour.name
    return getattr(process.coroutine, "__qualname__", None)


cdef object frame_of(object coroutine):
    """The function and line at which a coroutine is: the innermost of the program, not those of asyncio below it."""
    place = None
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        if place is not None and frame.f_globals.get("__name__", "").startswith("asyncio."):
            break
        place = f"{frame.f_code.co_qualname}:{frame.f_lineno}"
        coroutine = coroutine.cr_await
    return place


cdef bint is_child(Process process, Pid parent) except -1:
    """Whether a live server was started by ``parent``."""
    return not process.exiting and process.parent == parent


cdef object memory_of(Process process):
    """The bytes of the process itself, without the values that it refers to."""
    return sizeof(PyObject) * 2 + type(process).__basicsize__ + process.mailbox.capacity * sizeof(PyObject*)


# --- mailboxes of the whole node, found without a description of each process

cdef inline uint32_t queued_at(PyObject* process) noexcept:
    return 0 if process == NULL else (<Process>process).mailbox.used - (<Process>process).mailbox.holes


cdef tuple sum_queues(Table* table, Mutex* mutex, uint32_t first, uint32_t count):
    cdef uint32_t slot, queued, longest = 0
    lock(mutex)
    cdef uint32_t end = min(table.capacity, first + count)
    cdef uint64_t total = 0
    for slot in range(max(first, <uint32_t>1), end):
        queued = queued_at(table_at(table, slot))
        longest = max(longest, queued)
        total += queued
    unlock(mutex)
    return total, longest, end if end < table.capacity else 0


cdef list find_longest_queues(Scheduler scheduler, Py_ssize_t count):
    """See Scheduler.longest_queues. Of equals, the one in the older slot is first."""
    cdef uint32_t slot, queued, shortest = 0
    cdef PyObject* process
    cdef list found = []                            # a heap of (messages, -slot, id)
    for slot in range(1, scheduler.table.capacity if count > 0 else 0):
        process = table_at(&scheduler.table, slot)
        queued = queued_at(process)
        if process == NULL or (queued <= shortest and len(found) >= count):
            continue
        entry = (queued, -<int64_t>slot, (<Process>process).id)
        if len(found) < count:
            heapq.heappush(found, entry)
        else:
            heapq.heapreplace(found, entry)
        shortest = found[0][0]
    found.sort(reverse=True)
    return [(queued, new_pid(scheduler.node, scheduler.incarnation, id)) for queued, _, id in found]
