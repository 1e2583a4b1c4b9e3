# Load balancing: the choice of the instance of a service at which a request would begin first.
#
#    probe the instance whose turn it is ──it is busy, or silent──> probe some others ──> the shortest expected wait
#
# A probe asks an instance for its load. Unlike a request it can be given up, so an instance that is blocked or cut off
# is passed over. The caller adds its own requests to the answer, so only the work of other callers becomes stale.
#
#    a request that is alone     needs an answer that is newer than itself. Otherwise an instance that hangs would
#                                collect all callers that make one request at a time
#    concurrent requests         share the answers of the last LOAD_FRESH_S, which are renewed before they expire. A
#                                instance that hangs keeps its open requests, and therefore gets no more than its share
#
# If even the shortest wait is long, the request stays with its caller: see bus/services/caller.py.
#
# Rules: an instance has one probe at a time. A probe that is overdue delays nobody. The only instance is never probed.
# Source: the probes of Sparrow, and their reuse in Prequal.

LOAD_PROBE = "load"                     # the request of a probe; ServiceQueue.load answers it
WITHDRAWAL = "withdraw"                 # with the number of a call, a request for ServiceQueue.withdraw
HANDED_BACK = "handed back"             # the reply to a request that has not begun, and has left the instance's queue
PREFETCH_S = 0.01                       # the work that may wait at one of several instances, to hide the round trips

cdef double SHORT_WAIT_S_MAX = PREFETCH_S
cdef Py_ssize_t PROBES_MAX = 8          # for one choice
cdef double PROBE_OVERDUE_S = 0.05
cdef double LOAD_FRESH_S = 0.01
cdef double DURATION_S_MIN = 0.001      # assumed for an instance that has not measured any


@cython.final
cdef class InstanceLoad:
    """What one Bus knows about one instance of a service."""
    cdef Pid pid
    cdef Tally tally
    cdef Py_ssize_t own_count           # the open calls of this Bus

    cdef bint is_probed                 # a probe has no answer yet
    cdef double probed_s
    cdef Py_ssize_t later_count         # the calls that were sent after it, which its answer does not include

    cdef uint64_t answer_number         # of the last answer, among those of all instances; 0 without one
    cdef double answered_s
    cdef Py_ssize_t others_count        # the requests of other callers that ran or waited
    cdef Py_ssize_t concurrency         # 0: it cannot be reached
    cdef double duration_s              # of one request

    cdef inline double expected_wait_s(self) noexcept:
        cdef double ahead_count = <double>self.others_count + self.own_count + 1 - self.concurrency
        return max(ahead_count, 0.0) * max(self.duration_s, DURATION_S_MIN) / self.concurrency

    cdef inline bint has_long_wait(self) noexcept:
        cdef double ahead_count = <double>self.others_count + self.own_count + 1 - self.concurrency
        return ahead_count * self.duration_s > SHORT_WAIT_S_MAX * self.concurrency

    cdef inline bint is_less_busy(self, InstanceLoad other) noexcept:
        if self.expected_wait_s() == other.expected_wait_s():
            return self.own_count < other.own_count
        return self.expected_wait_s() < other.expected_wait_s()


@cython.final
cdef class Balancer:
    """Chooses instances of the service ``name`` for the requests of one ServiceCaller, which lists the instances."""
    cdef readonly str name
    cdef readonly dict waiting          # the requests that have no instance yet, and are not in the line
    cdef readonly object line           # the WaitingLine; None until a request needs it
    cdef readonly Py_ssize_t in_line_count
    cdef uint64_t started_count
    cdef Scheduler scheduler
    cdef object caller
    cdef Tallies tallies
    cdef list instances
    cdef dict candidates                # of the picker of groups, which drops an entry when its group changes
    cdef object entry                   # that of this service, from which ``instances`` are; None without one
    cdef size_t turn
    cdef Py_ssize_t requests_count      # that have started and not ended
    cdef uint64_t answers_count

    def __cinit__(self, Scheduler scheduler not None, caller, str name not None):
        self.name = name
        self.waiting = {}
        self.scheduler = scheduler
        self.caller = caller
        self.tallies = caller.requests
        self.instances = []

    def set_instances(self, list pids not None, size_t turn, dict candidates not None):
        """Choose among ``pids``, first the one at ``turn``, while the service keeps its entry in ``candidates``."""
        cdef InstanceLoad instance
        cdef dict known = {instance.pid: instance for instance in self.instances}
        self.instances = []
        for pid in pids:
            instance = known.get(pid)
            if instance is None:
                instance = InstanceLoad.__new__(InstanceLoad)
                instance.pid = pid
            self.instances.append(instance)
        self.turn = turn
        self.candidates = candidates
        self.entry = candidates.get(self.name)

    cpdef wake(self):
        """Let the waiting requests choose again, after all that has arrived in this turn."""
        for request in self.waiting:
            enqueue(<PendingRequest>request)

    def instances_by_pid(self):
        """Return the current instances, for ``PendingRequest.send_to``."""
        cdef InstanceLoad instance
        return {instance.pid: instance for instance in self.current_instances()}

    cdef inline bint has_current_instances(self) except -1:
        return self.entry is not None and self.candidates.get(self.name) is self.entry

    cdef inline list current_instances(self):
        if not self.has_current_instances():
            self.caller.look_up(self)
        return self.instances

    cdef int count_call(self, InstanceLoad instance, tuple arguments, double now_s) except -1:
        cdef size_t size_bytes = 0
        self.turn += 1
        instance.own_count += 1
        instance.later_count += 1
        for argument in arguments:
            if type(argument) is bytes:         # not the names of keywords
                size_bytes += len(<bytes>argument)
        if instance.tally is None or instance.tally.is_evicted:
            instance.tally = find_tally(self.tallies, instance.pid.node, self.name)
        add_to_tally(instance.tally, size_bytes, now_s)
        return 0

    # --- the choice

    cdef InstanceLoad choose(self, list instances, PendingRequest request, double now_s):
        """Return the best of ``instances``, the next in turn among equals, or None if the request must wait.

        It probes those whose load the request needs, and sets ``answer_due_s``.
        """
        cdef InstanceLoad instance
        cdef InstanceLoad best = None
        cdef size_t step
        cdef size_t count = len(instances)
        cdef Py_ssize_t considered_count = 0
        cdef double overdue_s
        cdef bint is_new
        if count == 1:
            return <InstanceLoad>instances[0]
        request.answer_due_s = INFINITY
        for step in range(count):
            instance = <InstanceLoad>instances[(self.turn + step) % count]
            if not self.knows_load(instance, request, now_s, LOAD_FRESH_S / 2):
                self.probe(instance, now_s)
            if not self.knows_load(instance, request, now_s, LOAD_FRESH_S):
                overdue_s = min(instance.probed_s + PROBE_OVERDUE_S, (request.choice_began_s + request.deadline_s) / 2)
                if now_s >= overdue_s:
                    continue
                request.answer_due_s = min(request.answer_due_s, overdue_s)
                if considered_count == 0 and not self.waiting:      # for one request, one answer is often enough
                    return None
            elif instance.concurrency == 0:
                continue
            else:
                is_new = instance.answer_number > request.answers_before
                if instance.expected_wait_s() == 0 and (instance.own_count == 0 or (is_new and considered_count == 0)):
                    return instance
                if best is None or instance.is_less_busy(best):
                    best = instance
            considered_count += 1
            if considered_count == PROBES_MAX:
                break
        return best if request.answer_due_s == INFINITY else None

    cdef inline bint knows_load(self, InstanceLoad instance, PendingRequest request, double now_s,
                                double age_s_max) noexcept:
        """Whether ``request`` may rely on the last answer of ``instance``."""
        if instance.answer_number > request.answers_before:
            return True
        return self.requests_count > 1 and instance.answer_number > 0 and now_s - instance.answered_s < age_s_max

    # --- probes

    cdef int probe(self, InstanceLoad instance, double now_s) except -1:
        if instance.is_probed:
            return 0
        try:
            call = self.scheduler.call_internal(instance.pid, LOAD_PROBE, None, None)
        except ClusterError:
            return self.take_answer(instance, 0, 0, 0)
        instance.is_probed = True
        instance.probed_s = now_s
        instance.later_count = 0
        call.add_done_callback(partial(self.on_probe_done, instance))
        return 0

    def on_probe_done(self, InstanceLoad instance not None, Call call not None):
        instance.is_probed = False
        if call.state == REPLIED:
            count, concurrency, duration_s = call.value
            self.take_answer(instance, count, min(concurrency, sys.maxsize), duration_s)
        else:
            self.take_answer(instance, 0, 0, 0)
        self.wake()

    cdef int take_answer(self, InstanceLoad instance, Py_ssize_t count, Py_ssize_t concurrency,
                         double duration_s) except -1:
        cdef Py_ssize_t included_count = max(0, instance.own_count - instance.later_count)
        self.answers_count += 1
        instance.answer_number = self.answers_count
        instance.answered_s = clock_s(self.scheduler)
        instance.others_count = max(0, count - included_count)
        instance.concurrency = concurrency
        instance.duration_s = duration_s
        return 0
