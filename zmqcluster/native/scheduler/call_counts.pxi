# Counts of calls: for each method, how many calls had which outcome, and how long they took.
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
