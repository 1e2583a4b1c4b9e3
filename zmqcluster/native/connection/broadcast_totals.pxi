# What the ledger of losses needs to know of each broadcast, by scope: how many there were, and when the latest was.
#
# To Python these are dicts. Consecutive broadcasts in one scope change only a C field, because a dict would take a
# lookup and a new number for each.

cdef class ByScope:
    cdef dict numbers
    cdef str latest_scope               # its number is in a field of the subclass; None if all are saved

    def __cinit__(self):
        self.numbers = {}

    cdef int save_latest(self) except -1:
        raise NotImplementedError

    cdef inline int select(self, str scope) except -1:
        if scope is not self.latest_scope:
            self.saved()
            self.latest_scope = scope
        return 0

    cdef dict saved(self):
        if self.latest_scope is not None:
            self.save_latest()
            self.latest_scope = None
        return self.numbers

    def get(self, scope, default):
        return self.saved().get(scope, default)

    def setdefault(self, scope, number):
        return self.saved().setdefault(scope, number)

    def copy(self):
        return self.saved().copy()

    def __setitem__(self, scope, number):
        self.saved()[scope] = number

    def __contains__(self, scope):
        return scope in self.saved()

    def __iter__(self):
        return iter(self.copy())

    def __len__(self):
        return len(self.saved())


@cython.final
cdef class Totals(ByScope):
    """Counts, which a backlog also keeps by publisher. One that is read begins at 0, as in a ``defaultdict``."""
    cdef uint64_t unsaved_count

    cdef inline int add_one(self, str scope) except -1:
        self.select(scope)
        self.unsaved_count += 1
        return 0

    cdef int save_latest(self) except -1:
        self.numbers[self.latest_scope] = self.numbers.get(self.latest_scope, 0) + self.unsaved_count
        self.unsaved_count = 0
        return 0

    def __getitem__(self, scope):
        return self.setdefault(scope, 0)


@cython.final
cdef class LatestTimes(ByScope):
    cdef double unsaved_s

    cdef inline int note(self, str scope, double time_s) except -1:
        self.select(scope)
        self.unsaved_s = time_s
        return 0

    cdef int save_latest(self) except -1:
        self.numbers[self.latest_scope] = self.unsaved_s
        return 0
