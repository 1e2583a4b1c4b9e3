# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
"""The sorted list of all children, for ``which_children``.

It is built in one turn of the event loop, also for 100,000 children. That takes C pointers: for prefetching the
records, for a radix sort of their ids, and for tuples that the garbage collector does not track.
"""
from cpython.dict cimport PyDict_Next
from cpython.ref cimport PyObject
from cpython.unicode cimport PyUnicode_AsUTF8AndSize
from libc.stdint cimport uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcmp, memcpy, memset

from zmqcluster.cluster.supervisor.protocol.records cimport ChildRecord
from zmqcluster.native.codec cimport load64

from zmqcluster.errors import ConfigError
from zmqcluster.network.protocol.restart_policy import TEMPORARY

include "../../../native/named_tuples.pxi"
include "radix_sort.pxi"

cdef extern from "Python.h":
    int PyGC_Disable()
    int PyGC_Enable()
    void PyObject_GC_UnTrack(PyObject* value)

cdef extern from *:
    """
    #define zc_set_item(list, index, item) PyList_SET_ITEM(list, index, item)
    """
    void set_item "zc_set_item"(list listed, Py_ssize_t index, PyObject* fields)  # changes no reference count

__all__ = ["list_children"]

cdef enum:
    AHEAD_COUNT = 8  # records to prefetch


cdef inline void fetch(ChildRecord record) noexcept:
    """Prefetch the fields that are listed: cache misses take most of the time."""
    prefetch(<void*>record.owner)
    prefetch(<void*>record.pid)
    prefetch(<void*>record.id)
    prefetch(<char*><void*>record.id + 64)


cdef object with_details(ChildRecord record, type details, dict problems):
    cdef PyObject* fields[5]
    pid, why = None, ""
    if record.state == "running":
        pid = record.pid
    elif record.state == "failed" or record.state == "waiting":
        why = problems.get(record.id, "")
    fields[0], fields[1], fields[2] = <PyObject*>record.id, <PyObject*>record.owner.node, <PyObject*>record.state
    fields[3], fields[4] = <PyObject*>pid, <PyObject*>why
    return new_named_tuple(details, fields, 5)


def list_children(dict children not None, dict lost not None, type details=None, dict problems=None):
    """Return (id, node, state) of all children that have not ended, without temporary ones of ``lost`` owners.

    They are sorted by id.

    Args:
        details: a NamedTuple class to return instead, with two more fields: the pid of a running child, and what
            ``problems`` has under the id of one that has failed or waits.
    """
    cdef ChildRecord record
    cdef list listed = []
    cdef PyObject* found
    cdef Py_ssize_t known_count = len(children), count = 0, position = 0, index, id_bytes
    cdef int is_collecting
    cdef Row* rows
    if details is not None:
        require_named_tuple(details)
    rows = <Row*>malloc((2 * known_count + 1) * sizeof(Row))
    if rows == NULL:
        raise MemoryError
    is_collecting = PyGC_Disable()  # collecting the new tuples would double the time
    try:
        for index in range(known_count):
            PyDict_Next(children, &position, NULL, &found)
            rows[index].fields = found  # until the row is filled in
        for index in range(known_count):
            if index + 2 * AHEAD_COUNT < known_count:
                prefetch(rows[index + 2 * AHEAD_COUNT].fields)
                fetch(<ChildRecord>rows[index + AHEAD_COUNT].fields)
            record = <ChildRecord>rows[index].fields
            if record.created_ms <= record.ended:
                continue
            if lost and record.owner in lost and record.spec.restart == TEMPORARY:
                continue
            if details is None:
                fields = (record.id, record.owner.node, record.state)
                PyObject_GC_UnTrack(<PyObject*>fields)  # they are strings
            else:
                fields = with_details(record, details, problems)
            listed.append(fields)
            rows[count].fields = <PyObject*>fields
            rows[count].id = PyUnicode_AsUTF8AndSize(record.id, &id_bytes)
            rows[count].id_bytes = id_bytes
            count += 1
        sort_rows(rows, rows + count, count, 0)
        for index in range(count):
            set_item(listed, index, rows[index].fields)
    finally:
        free(rows)
        if is_collecting:
            PyGC_Enable()
    return listed
