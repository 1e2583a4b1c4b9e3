# A gap stands in a backlog for the messages that a subscription has lost at that place. Its reader gets ``Lagged``.

cdef tuple GAP_CAUSES = ("slow", "invalid", "lost", "unreachable", "crashed")   # the gravest last


@cython.final
@cython.no_gc
cdef class Gap:
    """``count`` is a lower bound. ``publisher`` is None if it is not known, or if there are several."""
    cdef readonly object count
    cdef readonly str cause
    cdef readonly str publisher

    def __init__(self, count, str cause not None, publisher=None):
        if cause not in GAP_CAUSES:
            raise ValueError(f"{cause!r} is no cause of a gap")
        self.count = int(count)
        self.cause = cause
        self.publisher = None if publisher is None else str.__str__(publisher)

    def __repr__(self):
        return f"Gap({self.count}, {self.cause!r}, {self.publisher!r})"

    def __eq__(self, other):
        if type(other) is not Gap:
            return NotImplemented
        return (self.count, self.cause, self.publisher) == (other.count, other.cause, other.publisher)

    cpdef Gap merged(self, Gap earlier):
        """Return one gap for this and an earlier one, if there is any. It has the graver cause."""
        if earlier is None:
            return self
        cdef Gap both = new_gap(self.count + earlier.count, self.cause, None)
        if self.cause != earlier.cause and GAP_CAUSES.index(earlier.cause) > GAP_CAUSES.index(self.cause):
            both.cause = earlier.cause
        if self.publisher == earlier.publisher:
            both.publisher = self.publisher
        return both


cdef inline Gap new_gap(object count, str cause, str publisher):
    cdef Gap gap = Gap.__new__(Gap)
    gap.count = count
    gap.cause = cause
    gap.publisher = publisher
    return gap
