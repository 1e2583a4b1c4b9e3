"""C types of reader.py."""
cimport cython

from zmqcluster.bus.backlog cimport Backlog
from zmqcluster.bus.values cimport Decoder
from zmqcluster.bus.waiting cimport TaskWaiter, Turns


cdef class Reader:
    cdef readonly object session, portal
    cdef readonly Backlog backlog
    cdef bint _has_ended
    cdef Decoder _decoder
    cdef object _on_lagged, _rejections

    cdef _take(self, wake)
    cdef _decoded(self, tuple delivery)


@cython.final
cdef class ThreadReader(Reader):
    cpdef read(self, timeout_s)


@cython.final
cdef class TaskReader(Reader):
    cdef Turns _turns


cdef object ENDED, Message, new_object
