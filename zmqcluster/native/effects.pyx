# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
"""Effects of protocol cores: see network/protocol/effects.py.

Compiled, because a core makes some for each message, and a dataclass takes five times as long to make.
"""
cimport cython

__all__ = ["Broadcast", "Emit", "Respond", "Send"]


cdef class Fields:
    """Base class: two values are equal if their classes and fields are."""

    __match_args__ = ()
    __hash__ = None

    def __eq__(self, other):
        if type(other) is not type(self):
            return NotImplemented
        return all([getattr(self, name) == getattr(other, name) for name in self.__match_args__])

    def __repr__(self):
        fields = ", ".join([f"{name}={getattr(self, name)!r}" for name in self.__match_args__])
        return f"{type(self).__name__}({fields})"


@cython.final
cdef class Send(Fields):
    """Send ``message`` to the same core on the node ``peer``."""

    __match_args__ = ("peer", "message")

    def __init__(self, peer, message):
        self.peer = peer
        self.message = message


@cython.final
cdef class Broadcast(Fields):
    """Publish ``message`` to the same core on every connected node. It may be lost."""

    __match_args__ = ("message",)

    def __init__(self, message):
        self.message = message


@cython.final
cdef class Emit(Fields):
    """Pass ``event`` to the driver on this node."""

    __match_args__ = ("event",)

    def __init__(self, event):
        self.event = event


@cython.final
cdef class Respond(Fields):
    """Reply ``value`` to the request that came with ``ref``."""

    __match_args__ = ("ref", "value")

    def __init__(self, ref, value):
        self.ref = ref
        self.value = value
