# The names by which processes are found: registered names, aliases, and the entries of registries.

# --- Registered names and aliases of the processes of this node. Both end with their process.
#
# An alias is a Ref to which others can send, usually a reply. Once it is removed, what is sent to it never reaches the
# mailbox. Source: erlang:alias/1.

cdef int check_name_free(Scheduler scheduler, str name) except -1:
    """Raise AlreadyRegistered or ConfigError if ``name`` cannot be registered."""
    cdef Process holder = scheduler.names.get(name)
    if not name:
        raise ConfigError("a process name is a non-empty string")
    if holder is not None:
        if not holder.exiting:
            raise AlreadyRegistered(name, holder.pid())
        remove_name(scheduler, name)                # held by an exiting process: whereis does not find that any more
    return 0


cdef int add_name(Process process, str name) except -1:
    process.scheduler.names[name] = process
    if process.ensure_extras().names is None:
        process.extras.names = []
        PyObject_GC_UnTrack(<PyObject*>process.extras.names)    # it holds strings alone
    process.extras.names.append(name)
    return 0


cdef bint remove_name(Scheduler scheduler, str name) except -1:
    """Return whether ``name`` was registered."""
    cdef Process holder = scheduler.names.pop(name, None)
    if holder is None:
        return False
    holder.extras.names.remove(name)
    return True


cdef enum AliasEnd:                 # what removes an alias, besides unalias() and the end of its process
    WITH_MONITOR = 1                # demonitor(), or the Down of the monitor with the same ref
    WITH_REPLY = 2                  # the first message


cdef Ref add_alias(Process process, Ref ref, uint8_t ends):
    if process.ensure_extras().aliases is None:
        process.extras.aliases = []
    process.extras.aliases.append(ref)
    process.scheduler.aliases[ref] = (process, ends)
    return ref


cdef bint drop_alias(Process process, Ref ref) except -1:
    """Return whether ``ref`` was an alias of the process."""
    entry = process.scheduler.aliases.get(ref)
    if entry is None or entry[0] is not process:
        return False
    del process.scheduler.aliases[ref]
    process.extras.aliases.remove(ref)
    return True


cdef int end_alias(Process process, Ref ref, uint8_t by) except -1:
    """Remove an alias if ``by`` is among the events that end it."""
    if process.extras is None or process.extras.aliases is None:
        return 0
    entry = process.scheduler.aliases.get(ref)
    if entry is not None and entry[1] & by:
        drop_alias(process, ref)
    return 0


cdef int send_to_alias(Scheduler scheduler, Ref ref, object message) except -1:
    cdef Process process
    entry = scheduler.aliases.get(ref)
    if entry is None:
        return 0
    process = entry[0]
    if entry[1] & WITH_REPLY:
        drop_alias(process, ref)
        if entry[1] & WITH_MONITOR:
            demonitor_ref(process, ref)
    return deliver(process, message)


cdef int release_names(Process process, ProcessExtras extras) except -1:
    """Remove all names and aliases of a process that has ended."""
    if extras.names is not None:
        for name in extras.names:
            process.scheduler.names.pop(name, None)
        extras.names = None
    if extras.aliases is not None:
        for ref in extras.aliases:
            process.scheduler.aliases.pop(ref, None)
        extras.aliases = None
    return 0


# --- The entries of registries: making one, looking one up, and selecting among 100,000 in some milliseconds.

def new_pair(type cls not None, first, second):
    """Return ``cls(first, second)`` of a NamedTuple class."""
    cdef PyObject* fields[2]
    require_named_tuple(cls)
    fields[0], fields[1] = <PyObject*>first, <PyObject*>second
    return new_named_tuple(cls, fields, 2)


def new_tuple(*cls_and_fields):
    """As ``new_pair``, for any number of fields. None of them has a default."""
    cdef type cls = <type?>PySequence_GetItem(cls_and_fields, 0)
    require_named_tuple(cls)
    return new_named_tuple(cls, PySequence_Fast_ITEMS(cls_and_fields) + 1, len(cls_and_fields) - 1)


cdef class TableLookup:
    """Base class of ``Registry``. It has no fields, so that Python can copy and pickle its subclass."""

    def lookup(self, key):
        """Return a list of the entries for a key, each with a ``pid`` and a ``value``. The list is empty if no process
        holds the key.

        Args:
            key: The key.
        """
        cdef dict entries = require_scheduler("lookup()").node_local.get(self._entries_key)
        if entries is None or type(key) is not str:
            return self._entries_of(key)
        entry = entries.get(key)
        return [] if entry is None else [entry]


def select_rows(type row_type not None, tuple pattern not None, where, list keys not None, list entries not None,
                Py_ssize_t pid_position):
    """Return a ``row_type(key, pid, value)`` of each entry that matches ``pattern`` and for which ``where`` is true.

    Args:
        keys: one for each entry; bytes are an encoded key.
        entries: tuples with a pid at ``pid_position``, and its value after it. Both lists are used up.
    """
    cdef PyObject* fields[3]
    cdef Py_ssize_t position
    cdef list rows = []
    require_named_tuple(row_type)
    check_pattern(pattern)
    key_pattern, pid_pattern, value_pattern = pattern
    for each in (keys, entries):                    # or the next collection looks at all that they refer to
        PyObject_GC_UnTrack(<PyObject*>each)
    for position in range(min(len(keys), len(entries))):
        key, entry = keys[position], entries[position]
        keys[position] = entries[position] = None   # while they are in the cache: to wait for memory takes longest
        if type(key) is bytes:
            key = decode(key)
        pid, value = PySequence_GetItem(entry, pid_position), PySequence_GetItem(entry, pid_position + 1)
        if matches(key_pattern, key) and matches(pid_pattern, pid) and matches(value_pattern, value):
            fields[0], fields[1], fields[2] = <PyObject*>key, <PyObject*>pid, <PyObject*>value
            row = new_named_tuple(row_type, fields, 3)
            if where is None or where(row):
                rows.append(row)
    return rows
