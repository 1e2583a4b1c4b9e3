# The durable servers of one kind, in the order of their last messages (an LRU list):
#
#    UseOrder ─ s ─ s ─ cursor ─ s ─ cursor ─ s ─ s ─ UseOrder          longest idle first
#
# A cursor that stays a fixed time behind the clock meets each server once when it has been idle that long, so nothing
# has to walk over all of them. See durable/state/state_writer.py.
#
# The links are borrowed pointers: an entry leaves the ring when it is freed.

cdef class UseEntry:
    """An entry of a UseOrder: the state of a server, or else a cursor."""
    cdef PyObject* older
    cdef PyObject* newer

    def __cinit__(self):
        self.older = self.newer = <PyObject*>self

    def __dealloc__(self):
        leave_ring(<PyObject*>self)


cdef inline void leave_ring(PyObject* entry) noexcept:
    (<UseEntry>(<UseEntry>entry).older).newer = (<UseEntry>entry).newer
    (<UseEntry>(<UseEntry>entry).newer).older = (<UseEntry>entry).older
    (<UseEntry>entry).older = (<UseEntry>entry).newer = entry


cdef inline void move_after(PyObject* entry, PyObject* older) noexcept:
    if entry != older:
        leave_ring(entry)
        (<UseEntry>entry).older = older
        (<UseEntry>entry).newer = (<UseEntry>older).newer
        (<UseEntry>(<UseEntry>older).newer).older = entry
        (<UseEntry>older).newer = entry


cdef class UseOrder(UseEntry):
    """Both ends of the list."""
    cdef readonly Py_ssize_t count
    cdef public double check_after_s    # a server that was not confirmed for so long is checked at its next message

    def append(self, CommitTracker state not None):
        state.order = self
        state.is_awake = 1
        self.count += 1
        state.mark_used()

    def unlink(self, CommitTracker state not None):
        self.count -= state.is_awake
        state.is_awake = 0
        leave_ring(<PyObject*>state)

    def rewind(self, UseEntry cursor not None):
        """Put ``cursor`` before the server that has been idle longest."""
        move_after(<PyObject*>cursor, <PyObject*>self)

    def advance(self, UseEntry cursor not None, double until_s, Py_ssize_t count_max):
        """Move ``cursor`` past the next servers whose last message came by ``until_s``, and return them."""
        cdef UseEntry entry = <UseEntry>cursor.newer
        cdef list states = []
        while entry is not self and entry is not cursor and len(states) < count_max:
            if isinstance(entry, CommitTracker):
                if (<CommitTracker>entry).used_s > until_s:
                    break
                states.append(entry)
            entry = <UseEntry>entry.newer
        move_after(<PyObject*>cursor, entry.older)
        return states

    def count_work(self):
        """How many messages the servers have to handle or to save."""
        cdef UseEntry entry = <UseEntry>self.newer
        cdef Py_ssize_t count = 0
        while entry is not self:
            if isinstance(entry, CommitTracker):
                count += count_unhandled((<CommitTracker>entry).pid) + (<CommitTracker>entry).has_unsaved()
            entry = <UseEntry>entry.newer
        return count


def select_unsealed(list states not None):
    """Return the servers that may have changed outside of a handler.

    The others are sealed until their next message: their fields are immutable values, equal to the settled ones, and
    only their process refers to them.
    """
    cdef Scheduler scheduler = require_scheduler("select_unsealed()")
    cdef CommitTracker state
    cdef Process process
    cdef list unsealed = []
    for state in states:
        if not state.is_sealed:
            process = scheduler.find_pid(state.pid)
            state.is_sealed = is_private(process) and has_plain_fields(state, process.server.__dict__)
            if not state.is_sealed:
                unsealed.append(state)
    return unsealed


def is_server_private(Pid pid not None):
    """Whether nothing but its live process refers to a server, so that no task or callback can use it."""
    return is_private(require_scheduler("is_server_private()").find_pid(pid))


cdef bint is_private(Process process) except -1:
    return (process is not None and Py_REFCNT(<PyObject*>process.server) == 1
            and not weakref.getweakrefcount(process.server))


cdef bint has_plain_fields(CommitTracker state, dict attributes) except -1:
    cdef int references = 2 + (state.hidden_attributes is not None)        # of the server, and of our caller
    if state.extra_fields or state.rows is not None or Py_REFCNT(<PyObject*>attributes) > references:
        return False
    for name in <tuple>state.fields.names:
        value = attributes.get(name, NOTHING)
        if value is not None and type(value) not in (int, str, bool, float, bytes):
            return False
    try:
        return state.encode_fields(attributes) == state.encoded
    except ClusterError:                        # such as an int that is too large
        return False
