# Load balancing: the choice of the member of a service at which a request would begin first.
#
#    probe the member whose turn it is ──it is busy, or silent──> probe some others ──> the shortest expected wait
#
# A probe asks a member for its load. Unlike a request it can be given up, so a member that is blocked or cut off is
# passed over. The caller adds its own requests to the answer, so only the work of other callers becomes stale.
#
#    a request that is alone     needs an answer that is newer than itself. Otherwise a member that hangs would collect
#                                all callers that make one request at a time
#    concurrent requests         share the answers of the last LOAD_FRESH_S, which are renewed before they expire. A
#                                member that hangs keeps its open requests, and therefore gets no more than its share
#
# If even the shortest wait is long, the request stays with its caller: see bus/services/waiting_line.py.
#
# Rules: a member has one probe at a time. A probe that is overdue delays nobody. The only member is never probed.
# Source: the probes of Sparrow, and their reuse in Prequal.

LOAD_PROBE = "load"                     # the request of a probe; ServiceQueue.load answers it
WITHDRAWAL = "withdraw"                 # with the number of a call, a request for ServiceQueue.withdraw
HANDED_BACK = "handed back"             # the reply to a request that has not begun, and has left the member's queue
PREFETCH_S = 0.01                       # the work that may wait at one of several members, to hide the round trips

cdef double SHORT_WAIT_S_MAX = PREFETCH_S
cdef Py_ssize_t PROBES_MAX = 8          # for one choice
cdef double PROBE_OVERDUE_S = 0.05
cdef double LOAD_FRESH_S = 0.01
cdef double DURATION_S_MIN = 0.001      # assumed for a member that has not measured any


@cython.final
cdef class MemberLoad:
    """What one Bus knows about one member of a service."""
    cdef Pid pid
    cdef Tally tally
    cdef Py_ssize_t own_count           # the open calls of this Bus

    cdef bint is_probed                 # a probe has no answer yet
    cdef double probed_s
    cdef Py_ssize_t later_count         # the calls that were sent after it, which its answer does not include

    cdef uint64_t answer_number         # of the last answer, among those of all members; 0 without one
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

    cdef inline bint is_less_busy(self, MemberLoad other) noexcept:
        if self.expected_wait_s() == other.expected_wait_s():
            return self.own_count < other.own_count
        return self.expected_wait_s() < other.expected_wait_s()


@cython.final
cdef class Balancer:
    """Chooses members of the service ``name`` for the requests of one ServiceCaller, which it asks for the members."""
    cdef readonly str name
    cdef readonly dict waiting          # the requests that have no member yet, and are not in the line
    cdef readonly object line           # the WaitingLine; None until a request needs it
    cdef Py_ssize_t in_line_count
    cdef uint64_t started_count
    cdef Scheduler scheduler
    cdef object caller
    cdef Tallies tallies
    cdef list members
    cdef dict candidates                # of the picker of groups, which drops an entry when its group changes
    cdef object entry                   # that of this service, from which ``members`` are; None without one
    cdef size_t turn
    cdef Py_ssize_t requests_count      # that have started and not ended
    cdef uint64_t answers_count

    def __cinit__(self, Scheduler scheduler not None, caller, str name not None):
        self.name = name
        self.waiting = {}
        self.scheduler = scheduler
        self.caller = caller
        self.tallies = caller.requests
        self.members = []

    def set_members(self, list pids not None, size_t turn, dict candidates not None):
        """Choose among ``pids``, first the one at ``turn``, while the service keeps its entry in ``candidates``."""
        cdef MemberLoad member
        cdef dict known = {member.pid: member for member in self.members}
        self.members = []
        for pid in pids:
            member = known.get(pid)
            if member is None:
                member = MemberLoad.__new__(MemberLoad)
                member.pid = pid
            self.members.append(member)
        self.turn = turn
        self.candidates = candidates
        self.entry = candidates.get(self.name)

    cpdef wake(self):
        """Let the waiting requests choose again, after all that has arrived in this turn."""
        for request in self.waiting:
            enqueue(<PendingRequest>request)

    def members_by_pid(self):
        """Return the current members, for ``PendingRequest.send_to``."""
        cdef MemberLoad member
        return {member.pid: member for member in self.current_members()}

    cdef inline list current_members(self):
        if self.entry is None or self.candidates.get(self.name) is not self.entry:
            self.caller.look_up(self)
        return self.members

    cdef int count_call(self, MemberLoad member, tuple arguments, double now_s) except -1:
        cdef size_t size_bytes = 0
        self.turn += 1
        member.own_count += 1
        member.later_count += 1
        for argument in arguments:
            if type(argument) is bytes:         # the request for a stream begins with a Pid
                size_bytes += len(<bytes>argument)
        if member.tally is None or member.tally.is_evicted:
            member.tally = find_tally(self.tallies, member.pid.node, self.name)
        add_to_tally(member.tally, size_bytes, now_s)
        return 0

    # --- the choice

    cdef MemberLoad choose(self, list members, PendingRequest request, double now_s):
        """Return the best of ``members``, the next in turn among equals, or None if the request must wait.

        It probes those whose load the request needs, and sets ``answer_due_s``.
        """
        cdef MemberLoad member
        cdef MemberLoad best = None
        cdef size_t step
        cdef size_t count = len(members)
        cdef Py_ssize_t considered_count = 0
        cdef double overdue_s
        cdef bint is_new
        if count == 1:
            return <MemberLoad>members[0]
        request.answer_due_s = INFINITY
        for step in range(count):
            member = <MemberLoad>members[(self.turn + step) % count]
            if not self.knows_load(member, request, now_s, LOAD_FRESH_S / 2):
                self.probe(member, now_s)
            if not self.knows_load(member, request, now_s, LOAD_FRESH_S):
                overdue_s = min(member.probed_s + PROBE_OVERDUE_S, (request.choice_began_s + request.deadline_s) / 2)
                if now_s >= overdue_s:
                    continue
                request.answer_due_s = min(request.answer_due_s, overdue_s)
                if considered_count == 0 and not self.waiting:      # for one request, one answer is often enough
                    return None
            elif member.concurrency == 0:
                continue
            else:
                is_new = member.answer_number > request.answers_before
                if member.expected_wait_s() == 0 and (member.own_count == 0 or (is_new and considered_count == 0)):
                    return member
                if best is None or member.is_less_busy(best):
                    best = member
            considered_count += 1
            if considered_count == PROBES_MAX:
                break
        return best if request.answer_due_s == INFINITY else None

    cdef inline bint knows_load(self, MemberLoad member, PendingRequest request, double now_s,
                                double age_s_max) noexcept:
        """Whether ``request`` may rely on the last answer of ``member``."""
        if member.answer_number > request.answers_before:
            return True
        return self.requests_count > 1 and member.answer_number > 0 and now_s - member.answered_s < age_s_max

    # --- probes

    cdef int probe(self, MemberLoad member, double now_s) except -1:
        if member.is_probed:
            return 0
        try:
            call = self.scheduler.call_internal(member.pid, LOAD_PROBE, None, None)
        except ClusterError:
            return self.take_answer(member, 0, 0, 0)
        member.is_probed = True
        member.probed_s = now_s
        member.later_count = 0
        call.add_done_callback(partial(self.on_probe_done, member))
        return 0

    def on_probe_done(self, MemberLoad member not None, Call call not None):
        member.is_probed = False
        if call.state == REPLIED:
            count, concurrency, duration_s = call.value
            self.take_answer(member, count, min(concurrency, sys.maxsize), duration_s)
        else:
            self.take_answer(member, 0, 0, 0)
        self.wake()

    cdef int take_answer(self, MemberLoad member, Py_ssize_t count, Py_ssize_t concurrency,
                         double duration_s) except -1:
        cdef Py_ssize_t included_count = max(0, member.own_count - member.later_count)
        self.answers_count += 1
        member.answer_number = self.answers_count
        member.answered_s = clock_s(self.scheduler)
        member.others_count = max(0, count - included_count)
        member.concurrency = concurrency
        member.duration_s = duration_s
        return 0
