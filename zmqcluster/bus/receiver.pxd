"""C types of receiver.py."""
cimport cython

from zmqcluster.bus.backlog cimport Backlog

cdef Py_ssize_t REFERENCE_BYTES


@cython.final
cdef class Budget:
    cdef readonly dict receivers
    cdef Py_ssize_t _until_check_bytes, _huge_bytes_min
    cdef object _last_id, _huge_id

    cdef count(self, tuple delivery, Py_ssize_t size_bytes)
    cdef bint _is_new(self, tuple delivery) except -1


cdef class Receiver:
    cdef readonly object _scheduler, _addressing, _topics, number, filter
    cdef public Backlog backlog
    cdef Budget _budget
