# Counts of messages, by node and by topic or service, for tools/monitoring/traffic.
#
#    Tallies ── node ── name ──> Tally <── the Route of a topic keeps its latest ones, so a message needs no lookup
#
# When the table is full, all but the busiest are added to ``rest``. A topic that returns begins at zero.
# Invariant: the tallies and the rest add up to all that was counted.

from libc.stdlib cimport qsort

cdef enum:
    TALLIES_MAX = 70_000                # more than the cached routes
    TALLIES_KEPT = 2_000
    TALLIED_NODES_MAX = 4_000
    TALLIED_NAME_LENGTH_MAX = 256       # longer names are counted by their beginning
    MESSAGE_WEIGHT_BYTES = 1_000        # for the ranking, a message costs as much as so many bytes
    RANKING_S = 10                      # the ranking does not tell shorter times apart


@cython.final
@cython.no_gc
cdef class Tally:
    cdef readonly str node, name
    cdef readonly uint64_t count, size_bytes
    cdef readonly double first_s, last_s
    cdef readonly double longest_pause_s    # between two messages
    cdef readonly double second_pause_s     # the second longest
    cdef bint is_evicted


@cython.final
cdef class Tallies:
    """A bounded table. The node's loop writes it, and any thread may read it."""
    cdef Scheduler scheduler
    cdef dict by_node
    cdef list tallies
    cdef Tally rest

    def __init__(self, Scheduler scheduler not None):
        self.scheduler = scheduler
        self.by_node = {}
        self.tallies = []
        self.rest = Tally()

    def __len__(self):
        return len(self.tallies)

    def now_s(self):
        return clock_s(self.scheduler)

    def add(self, str node not None, name, tuple payloads not None):
        """Count one message that consists of ``payloads``."""
        cdef size_t size_bytes = 0
        for payload in payloads:
            size_bytes += len(payload)
        add_to_tally(find_tally(self, node, name), size_bytes, clock_s(self.scheduler))

    def totals(self):
        """Return the number of all messages, and their bytes."""
        cdef Tally tally
        cdef uint64_t count = self.rest.count
        cdef uint64_t size_bytes = self.rest.size_bytes
        for tally in self.tallies:
            count += tally.count
            size_bytes += tally.size_bytes
        return count, size_bytes

    def busiest(self, Py_ssize_t count):
        """Return at most ``count`` tallies, in no particular order. ``count`` is at least 1."""
        cdef list tallies = self.tallies[:]
        if len(tallies) <= count:
            return tallies
        cdef double now_s = clock_s(self.scheduler)
        cdef double least = load_at_rank(tallies, max(count, 1), now_s)
        above = [each for each in tallies if load_of_tally(each, now_s) > least]
        equal = [each for each in tallies if load_of_tally(each, now_s) == least]
        return (above + equal)[:count]


cdef inline void add_to_tally(Tally tally, size_t size_bytes, double now_s) noexcept:
    cdef double pause_s = now_s - tally.last_s
    tally.count += 1
    tally.size_bytes += size_bytes
    if pause_s > tally.second_pause_s:
        tally.second_pause_s = min(tally.longest_pause_s, pause_s)
        tally.longest_pause_s = max(tally.longest_pause_s, pause_s)
    tally.last_s = now_s


cdef Tally find_tally(Tallies table, str node, object key):
    cdef str name = key if type(key) is str else "".join((key, ""))     # the text of an enum's member
    if len(name) > TALLIED_NAME_LENGTH_MAX:
        name = name[:TALLIED_NAME_LENGTH_MAX] + "..."
    cdef dict by_name = table.by_node.get(node)
    cdef Tally tally
    if by_name is not None:
        tally = by_name.get(name)
        if tally is not None:
            return tally
    if len(table.tallies) >= TALLIES_MAX or len(table.by_node) >= TALLIED_NODES_MAX:
        evict_tallies(table)
    tally = Tally.__new__(Tally)
    tally.node = node
    tally.name = name
    tally.first_s = tally.last_s = clock_s(table.scheduler)
    index_tally(table, tally)
    table.tallies.append(tally)
    return tally


cdef int index_tally(Tallies table, Tally tally) except -1:
    cdef dict by_name = table.by_node.get(tally.node)
    if by_name is None:
        by_name = table.by_node[tally.node] = {}
    by_name[tally.name] = tally
    return 0


cdef int evict_tallies(Tallies table) except -1:
    cdef Tally tally
    cdef list kept = table.busiest(TALLIES_KEPT)
    table.by_node = {}
    for tally in table.tallies:
        tally.is_evicted = True
    for tally in kept:
        tally.is_evicted = False
        index_tally(table, tally)
    for tally in table.tallies:
        if tally.is_evicted:
            table.rest.count += tally.count
            table.rest.size_bytes += tally.size_bytes
    table.tallies = kept
    return 0


cdef inline double load_of_tally(Tally tally, double now_s) noexcept:
    """Its mean rate, which counts the less the longer it has been idle."""
    cdef double weight = tally.count * MESSAGE_WEIGHT_BYTES + tally.size_bytes
    return weight / ((abs(now_s - tally.first_s) + <int>RANKING_S) * (abs(now_s - tally.last_s) + <int>RANKING_S))


cdef double load_at_rank(list tallies, Py_ssize_t rank, double now_s) except -1:
    cdef Py_ssize_t index
    cdef double* loads = <double*>malloc(len(tallies) * sizeof(double))
    if loads == NULL:
        raise MemoryError
    for index in range(len(tallies)):
        loads[index] = load_of_tally(<Tally>tallies[index], now_s)
    qsort(loads, len(tallies), sizeof(double), compare_loads)
    cdef double load = loads[len(tallies) - rank]
    free(loads)
    return load


cdef int compare_loads(const void* first, const void* second) noexcept nogil:
    cdef double difference = (<const double*>first)[0] - (<const double*>second)[0]
    return (difference > 0) - (difference < 0)
