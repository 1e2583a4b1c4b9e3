# The entries of registries: making one, looking one up, and selecting among 100,000 in some milliseconds.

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
