# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
"""Ensure, StartProcess and ChildFound: the request, the order and the answer of each start of a supervised child.

This file is Cython because Ensure and ChildFound read and write the codec's buffers through C pointers. A frozen
dataclass also takes ten times as long to construct.
"""
cimport cython
from libc.stdint cimport int64_t

from zmqcluster.cluster.supervisor.protocol.records cimport ReplicatedChildSpec
from zmqcluster.native.codec cimport Buffer, Cursor, OwnFields, decode_value, put
from zmqcluster.native.ids cimport Pid

__all__ = ["ChildFound", "Ensure", "StartProcess"]


@cython.final
@cython.no_gc
cdef class Ensure(OwnFields):
    """Request to run the child; ``hops`` replicas have referred the caller to another node."""

    cdef readonly str id
    cdef readonly ReplicatedChildSpec spec
    cdef readonly int64_t hops

    __match_args__ = ("id", "spec", "hops")

    def __init__(self, str id not None, ReplicatedChildSpec spec, int64_t hops):
        self.id = id
        self.spec = spec
        self.hops = hops

    cdef int write_fields(self, Buffer* buffer, int depth) except -1:
        put(buffer, self.id, depth)
        put(buffer, self.spec, depth)
        put(buffer, self.hops, depth)
        return 0

    cdef int read_fields(self, Cursor* cursor, int depth) except -1:
        self.id = <str?>decode_value(cursor, depth)
        self.spec = decode_value(cursor, depth)
        self.hops = decode_value(cursor, depth)
        return 0


@cython.final
@cython.no_gc
cdef class StartProcess(OwnFields):
    """Start the child ``id``; call ``on_started`` when it runs, and ``on_ended`` when it ended or did not start.

    It is for the driver, and never sent.
    """

    cdef readonly int64_t run
    cdef readonly str id
    cdef readonly ReplicatedChildSpec spec
    cdef readonly int64_t rank

    __match_args__ = ("run", "id", "spec", "rank")

    def __init__(self, int64_t run, str id not None, ReplicatedChildSpec spec not None, int64_t rank):
        self.run = run
        self.id = id
        self.spec = spec
        self.rank = rank


@cython.final
@cython.no_gc
cdef class ChildFound(OwnFields):
    """The child runs."""

    cdef readonly Pid pid

    __match_args__ = ("pid",)

    def __init__(self, Pid pid not None):
        self.pid = pid

    cdef int write_fields(self, Buffer* buffer, int depth) except -1:
        return put(buffer, self.pid, depth)

    cdef int read_fields(self, Cursor* cursor, int depth) except -1:
        self.pid = <Pid?>decode_value(cursor, depth)
        return 0
