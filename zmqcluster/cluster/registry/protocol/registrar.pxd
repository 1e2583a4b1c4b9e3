"""C types for compiling registrar.py."""
cimport cython

from zmqcluster.network.protocol.replication.change_stream cimport ChangeStream


@cython.final
cdef class Registrar:
    cdef ChangeStream _own
    cdef dict _view, _hidden, _awaited
    cdef object _clock, _is_alive, _register_now
    cdef bint _has_listeners
    cdef int _count

    @cython.locals(keys=dict)
    cdef bint _register_next(self, key, pid) except -1
