# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
"""The entries of one stream, with their checksum. entries.py describes the fields.

This file is Cython because it works with C pointers: it hides the entries from the garbage collector. Their values can
be sent, so they are trees and never part of a reference cycle.
"""
cimport cython
from cpython.long cimport PyLong_AsUnsignedLongLongMask
from libc.stdint cimport uint64_t

from zmqcluster.native.hash_ring cimport key_hash

from zmqcluster.native import notes

__all__ = ["ChecksummedEntries", "gc_untrack"]

cdef extern from "Python.h":
    ctypedef struct PyObject
    void PyObject_GC_UnTrack(PyObject*)

cdef enum:
    KEY = 0
    VALUE = 2
    TIME = 3

cdef object Undecoded = notes.Undecoded


def gc_untrack(container):
    """Hide a tuple, list or dict that is in no cycle from the garbage collector. A change may show a dict again."""
    PyObject_GC_UnTrack(<PyObject*>container)


@cython.final
cdef class ChecksummedEntries:
    """Entries by key, with a checksum: the sum of their hashes, which does not depend on the order of changes.

    The hash of an entry is that of its key and its time, which also identifies its pid and value.
    ``undecoded`` has the keys of the undecoded entries: see undecoded_entries.py.
    """

    def __init__(self):
        self.by_key = {}
        self.undecoded = {}

    @property
    def checksum(self):
        return self.sum

    def apply(self, list changes not None):
        """Put or drop entries of another node."""
        cdef tuple change
        for change in changes:
            self.apply_one(change)
            if len(change) > VALUE and type(change[VALUE]) is Undecoded:
                self.undecoded[change[KEY]] = None
            elif self.undecoded:
                self.undecoded.pop(change[KEY], None)

    cpdef apply_one(self, tuple change):
        """Put or drop one entry."""
        key = change[KEY]
        cdef uint64_t hash = key_hash(key)
        before = self.by_key.get(key)
        if before is not None:
            self.sum -= hash ^ PyLong_AsUnsignedLongLongMask((<tuple>before)[TIME])
        if len(change) > 1:
            PyObject_GC_UnTrack(<PyObject*>change)
            self.by_key[key] = change
            self.sum += hash ^ PyLong_AsUnsignedLongLongMask(change[TIME])
        elif before is not None:
            del self.by_key[key]
