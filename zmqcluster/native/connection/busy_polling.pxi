# Busy polling: while calls between nodes follow each other, the event loop does not sleep until the next frame.
#
#    a batch has a reply, and a new call leaves ──┬──> the loop polls ──┬─ such a batch, or a reply, comes in time
#    a batch has many calls ──────────────────────┘                     └─ none: the next 1, 2, 4 ... calls sleep
#
# To wake a core that sleeps takes longer than all the work of a call, and on a virtual machine longer than that of
# fifty. The caller polls only in a chain of calls, because only there the work is done sooner by it: a single call, or
# a thousand unrelated ones, cost no more CPU time than without. The node that is called cannot know whether more will
# follow, so it polls only for POLL_CALLS together. The loop keeps serving its other sockets and its timers, since all
# that keeps it awake is a callback that is ready.
#
# A polling loop yields its core to the threads that carry the calls. Another program that gets the core keeps it for a
# whole time slice, whereas a loop that sleeps is woken at once. When a poll ends far too late, polling is therefore
# suspended for a while. A slow handler has the same effect.
#
# A thread that makes a chain of requests polls for its replies by the same rules: see bus/requester.pxi.
#
# Source: the scheduler busy wait of BEAM; halt polling of Linux, which backs off in the same way.

cdef extern from "<sched.h>" nogil:
    int sched_yield()

cdef uint32_t POLL_CALLS = constants.POLL_CALLS
cdef uint32_t POLLS_MAX = constants.POLLS_MAX
cdef uint32_t REST_POLLS = constants.REST_POLLS
cdef uint32_t SKIPPED_POLLS_MAX = constants.SKIPPED_POLLS_MAX


@cython.final
cdef class BusyPoll:
    """The busy polling of one node, for ``poll_ns`` after a call, or after each POLL_CALLS of a batch."""
    cdef object call_soon
    cdef object context
    cdef uint64_t poll_ns
    cdef bint has_reply             # in this batch
    cdef uint32_t chained_count     # calls sent in this batch, after a reply
    cdef uint32_t received_count    # calls in this batch
    cdef bint is_scheduled
    cdef uint64_t until_ns          # 0: nothing is polled for
    cdef uint64_t rests_until_ns    # no poll begins before this time
    cdef uint32_t skipped_count     # calls that still sleep
    cdef uint32_t backoff_count     # calls that sleep after the next unsuccessful poll
    cdef readonly uint64_t polls_count

    def __init__(self, loop, uint64_t poll_ns):
        self.poll_ns = poll_ns
        self.call_soon = loop.call_soon
        self.context = contextvars.Context()
        self.backoff_count = 1

    cdef int end_batch(self) except -1:
        """A batch of frames was handled, and the processes that it woke have run."""
        cdef bint has_many = self.received_count >= POLL_CALLS
        if self.until_ns and (self.has_reply or has_many):
            self.end_poll()
        if self.chained_count or has_many:
            self.begin_poll(self.chained_count + self.received_count)
        self.has_reply = self.chained_count = self.received_count = 0
        return 0

    cdef bint try_begin(self, uint32_t calls_count) noexcept:
        """Return False while it backs off. After True, the caller polls until ``until_ns``, and calls ``end_poll``."""
        cdef uint64_t now_ns = monotonic_ns()
        if self.skipped_count or now_ns < self.rests_until_ns:
            self.skipped_count -= min(calls_count, self.skipped_count)
            return False
        self.until_ns = now_ns + self.poll_ns * min(max(calls_count // POLL_CALLS, <uint32_t>1), POLLS_MAX)
        self.polls_count += 1
        return True

    cdef int begin_poll(self, uint32_t calls_count) except -1:
        if self.try_begin(calls_count) and not self.is_scheduled:
            self.is_scheduled = True
            self.call_soon(self.poll, context=self.context)
        return 0

    def poll(self):
        """Called in each iteration of the loop, until the frame is there or the time is over."""
        if self.until_ns and monotonic_ns() > self.until_ns:
            self.end_poll()
        self.is_scheduled = self.until_ns != 0
        if self.is_scheduled:
            with nogil:
                sched_yield()       # the threads that carry the call may wait for this core
            self.call_soon(self.poll, context=self.context)

    cdef void end_poll(self) noexcept:
        cdef uint64_t now_ns = monotonic_ns()
        if now_ns <= self.until_ns:
            self.backoff_count = max(self.backoff_count // 2, <uint32_t>1)
        else:
            self.skipped_count = self.backoff_count
            self.backoff_count = min(2 * self.backoff_count, SKIPPED_POLLS_MAX)
        if now_ns > self.until_ns + POLLS_MAX * self.poll_ns:
            self.rests_until_ns = now_ns + REST_POLLS * self.poll_ns
        self.until_ns = 0
