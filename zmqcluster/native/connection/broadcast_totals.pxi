# Counts of broadcasts by scope, for the ledger of losses. To Python this is a ``defaultdict(int)``.
#
# A row of broadcasts in one scope is counted in a C field, because a dict takes two lookups and a new int for each.

@cython.final
cdef class Totals:
    cdef dict counts
    cdef str latest_scope
    cdef uint64_t unsaved_count         # of ``latest_scope``, which is not in ``counts`` yet

    def __cinit__(self):
        self.counts = {}

    cdef inline int add_one(self, str scope) except -1:
        if scope is not self.latest_scope:
            self.saved()
            self.latest_scope = scope
        self.unsaved_count += 1
        return 0

    cdef dict saved(self):
        if self.unsaved_count:
            self.counts[self.latest_scope] = self.counts.get(self.latest_scope, 0) + self.unsaved_count
            self.unsaved_count = 0
        return self.counts

    def __getitem__(self, scope):
        return self.saved().setdefault(scope, 0)

    def __setitem__(self, scope, count):
        self.saved()[scope] = count

    def setdefault(self, scope, count):
        return self.saved().setdefault(scope, count)

    def __contains__(self, scope):
        return scope in self.saved()

    def __iter__(self):
        return iter(list(self.saved()))

    def __len__(self):
        return len(self.saved())
