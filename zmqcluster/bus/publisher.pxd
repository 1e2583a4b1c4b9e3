"""C types of publisher.py."""
cimport cython

from zmqcluster.bus.outbox cimport Outbox
from zmqcluster.bus.waiting cimport Turns


@cython.final
cdef class Outlet:
    cdef object session, _is_loop_running, _broadcast, _try_broadcast
    cdef Outbox outbox
    cdef Turns turns

    cdef bint is_usable(self) except -1
    cdef bint send_at_once(self, topic, payload) except -1
    cdef queue(self, topic, payload, bint retain)


@cython.final
cdef class Publisher:
    cdef object _lifetime

    @cython.locals(outlet=Outlet)
    cpdef publish(self, topic, value, retain)

    @cython.locals(outlet=Outlet)
    cdef Outlet _usable_outlet(self)


cdef Outlet _outlet_of(session)
cdef _checked(topic, retain)
