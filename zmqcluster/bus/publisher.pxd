"""C types of publisher.py."""
cimport cython

from zmqcluster.bus.outbox cimport Outbox
from zmqcluster.bus.waiting cimport Turns


@cython.final
cdef class Outlet:
    cdef object session, portal, loop, _is_loop_running, _broadcast, _try_broadcast
    cdef Outbox outbox
    cdef Turns turns

    cdef bint is_usable(self) except -1
    cdef bint send_at_once(self, topic, payload) except -1
    cdef bint offer(self, topic, payload) except -1
    cdef queue(self, topic, payload, bint retain)


@cython.final
cdef class Publisher:
    cdef object _lifetime
    cdef list _outlet

    @cython.locals(outlet=Outlet)
    cpdef publish(self, topic, value, retain)

    @cython.locals(outlet=Outlet)
    cdef _publish_with_care(self, topic, payload, retain)

    @cython.locals(outlet=Outlet)
    cdef Outlet _usable_outlet(self)

    @cython.locals(outlet=Outlet)
    cdef Outlet _outlet_of(self, session)


cdef _checked(topic, retain)
