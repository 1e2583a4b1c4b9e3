"""C types for compiling rows.py."""
cimport cython


@cython.locals(changes=list)
cpdef list timed_changes(requests, time)


@cython.locals(left_bytes=Py_ssize_t, count=Py_ssize_t)
cpdef count_for_message(rows, state_position=*)  # with a C integer, a named tuple is indexed through __getitem__


@cython.locals(parts=dict, position=Py_ssize_t, name_position=Py_ssize_t, holders=tuple)
cpdef dict positions_by_first(list rows, dict known, holders_of)
