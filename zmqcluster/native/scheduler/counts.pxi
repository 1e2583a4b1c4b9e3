# The counts of calls and messages, which the metrics and the dashboard show.

# --- Counts of calls: for each method, how many calls had which outcome, and how long they took.
#
#    @call deposit ── its number ──> BoundCall ──> Call.counts ── settle ──> outcomes[REPLIED] += 1
#                                                              └─ timed ──> durations[] of the bucket += 1
#
# The node of the caller counts, because only there a timeout is seen. Every call is counted. In each turn of the event
# loop the first call of each method is timed, so a quiet node times all its calls, and a busy one reads the clock twice
# for hundreds of them. The method of a call is known to its client handle; others count as ``handle_call``.

cdef enum Outcome:
    CALL_OK
    CALL_ERROR          # the server refused it, or called itself
    CALL_TIMEOUT
    CALL_EXITED         # the server ended before it replied
    CALL_NOPROC         # there was no such process
    CALL_NOCONNECTION   # its node could not be reached, or was lost before the reply
    CALL_CANCELLED      # the caller has ended, or wanted no reply any more
    OUTCOMES_COUNT

cdef enum:
    DURATIONS_COUNT = 19            # the last one has no limit

cdef enum CallNumber:               # of calls that no typed method made; those of the methods follow
    HANDLE_CALL
    OTHER_CALL                      # of the package itself, and of methods above CALL_METHODS_MAX

CALL_OUTCOMES = ("ok", "error", "timeout", "exited", "noproc", "noconnection", "cancelled")
cdef uint64_t DURATION_NS_MIN = 50_000      # the limit of the first bucket; each next one is twice as long
CALL_DURATIONS_S = tuple([DURATION_NS_MIN * 2 ** bucket / 1e9 for bucket in range(DURATIONS_COUNT - 1)])

cdef uint32_t CALL_METHODS_MAX = constants.CALL_METHODS_MAX
cdef list call_names = ["handle_call", "other"]     # by number
cdef dict call_numbers = {}                         # name -> number


cdef struct CallCounts:
    uint64_t outcomes[OUTCOMES_COUNT]
    uint64_t durations[DURATIONS_COUNT]
    uint64_t total_ns                       # of the durations
    uint64_t timed_turn                     # the turn in which a call was timed last


cdef uint32_t number_of_method(object function) except 0:
    """Return the number of a typed method. Functions with the same name share one."""
    try:
        name = wire_name(function)
    except Exception:                               # a callable that is no function may have no module
        return OTHER_CALL
    with cython.critical_section(call_names, call_numbers):     # threads may define classes at the same time
        if name not in call_numbers and len(call_names) < CALL_METHODS_MAX:
            call_numbers[name] = len(call_names)
            call_names.append(name)
    return call_numbers.get(name, OTHER_CALL)


cdef CallCounts* new_counts(Scheduler scheduler, uint32_t number) except NULL:
    """Make room for the counts of a method at its first call on this node."""
    lock(&scheduler.table_lock)
    try:
        return add_counts(scheduler, number)
    finally:
        unlock(&scheduler.table_lock)


cdef CallCounts* add_counts(Scheduler scheduler, uint32_t number) except NULL:
    cdef CallCounts** table
    cdef CallCounts* counts
    cdef uint32_t capacity = scheduler.counts_capacity
    if number >= capacity:
        table = <CallCounts**>realloc(scheduler.counts_by_method, 2 * (number + 1) * sizeof(CallCounts*))
        if table == NULL:
            raise MemoryError
        scheduler.counts_by_method = table
        scheduler.counts_capacity = 2 * (number + 1)
        memset(table + capacity, 0, (scheduler.counts_capacity - capacity) * sizeof(CallCounts*))
    counts = <CallCounts*>calloc(1, sizeof(CallCounts))
    if counts == NULL:
        raise MemoryError
    scheduler.counts_by_method[number] = counts
    return counts


cdef inline int begin_counting(Call call, uint32_t number) except -1:
    """Let the outcome of ``call`` count for the method ``number``; time it, if it is the first one in this turn."""
    cdef Scheduler scheduler = call.scheduler
    cdef CallCounts* counts = scheduler.counts_by_method[number] if number < scheduler.counts_capacity else NULL
    if counts == NULL:
        counts = new_counts(scheduler, number)
    call.counts = counts
    if counts.timed_turn != scheduler.turns:
        counts.timed_turn = scheduler.turns
        call.began_ns = clock_ns(scheduler)
    return 0


cdef inline int count_outcome(Call call) except -1:
    """Count a call that is settled, unless it came from another node."""
    if call.counts == NULL:
        return 0
    call.counts.outcomes[CALL_OK if call.state == REPLIED else outcome_of(call)] += 1
    if call.began_ns:
        add_duration(call.counts, clock_ns(call.scheduler) - call.began_ns)
    return 0


cdef int outcome_of(Call call) except -1:
    if call.state == CANCELLED:
        return CALL_CANCELLED
    return CALL_TIMEOUT if type(call.value) is tuple else outcome_of_error(call.value)


cdef int outcome_of_error(object error) except -1:
    if type(error) is Overloaded:
        return CALL_TIMEOUT
    if type(error) is ServerExited:
        return CALL_EXITED
    if type(error) is NoProcessError:
        return CALL_NOPROC
    return CALL_NOCONNECTION if type(error) is NoConnectionError else CALL_ERROR


cdef int add_duration(CallCounts* counts, uint64_t duration_ns) except -1:
    cdef uint64_t limit_ns = DURATION_NS_MIN
    cdef int bucket = 0
    while duration_ns > limit_ns and bucket < DURATIONS_COUNT - 1:
        limit_ns *= 2
        bucket += 1
    counts.durations[bucket] += 1
    counts.total_ns += duration_ns
    return 0


cdef list list_call_counts(Scheduler scheduler):
    """The methods that were called on this node: name, counts by outcome, counts by duration, their sum in ns."""
    cdef uint32_t number
    cdef CallCounts* counts
    cdef list found = []
    for number in range(scheduler.counts_capacity):
        lock(&scheduler.table_lock)
        counts = scheduler.counts_by_method[number]
        unlock(&scheduler.table_lock)
        if counts != NULL:
            found.append((shared_item(call_names, number), counts_of(counts.outcomes, OUTCOMES_COUNT),
                          counts_of(counts.durations, DURATIONS_COUNT), counts.total_ns))
    return found


cdef tuple counts_of(uint64_t* counts, int length):
    cdef int position
    return tuple([counts[position] for position in range(length)])


cdef void free_call_counts(Scheduler scheduler) noexcept:
    cdef uint32_t number
    for number in range(scheduler.counts_capacity):
        free(scheduler.counts_by_method[number])
    free(scheduler.counts_by_method)


# --- Counts of messages, by node and by topic or service, for tools/monitoring/traffic.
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
