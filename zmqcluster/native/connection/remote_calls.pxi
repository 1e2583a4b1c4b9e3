# Calls to the processes of a peer: the table of open calls, the errors that a call can return, and busy polling for
# the replies.

# === open calls
#
# The calls that wait for a reply of the peer: a list in which a call is found by the last bits of its number.
#
#    number 70 of 64 slots  ──>  [ . . . . . . 70 7 8 . ... ]      number 71 is skipped while 7 waits
#
# Numbers grow, so a late reply to a call that has timed out never finds another one. At most half of the slots are in
# use, so few numbers are skipped. With a dict, calls would take a twelfth more instructions: three look-ups for
# each, with an int object made for every one.

cdef enum:
    OPEN_CALLS_MIN = 64


@cython.final
cdef class OpenCalls:
    cdef list slots                 # a Call or None; the length is a power of two
    cdef Py_ssize_t used

    def __cinit__(self):
        self.slots = [None] * OPEN_CALLS_MIN

    cdef inline Py_ssize_t slot_of(self, uint64_t number) noexcept:
        return <Py_ssize_t>(number & <uint64_t>(PyList_GET_SIZE(self.slots) - 1))

    cdef inline uint64_t free_number(self, uint64_t last_number) except 0:
        """Return the next number after ``last_number`` whose slot is free."""
        if 2 * self.used >= PyList_GET_SIZE(self.slots):
            self.grow()
        last_number += 1
        while self.slots[self.slot_of(last_number)] is not None:
            last_number += 1
        return last_number

    cdef inline int add(self, Call call) except -1:
        self.slots[self.slot_of(call.number)] = call
        self.used += 1
        return 0

    cdef inline Call find(self, uint64_t number):
        """The call with this number, or None: it has timed out."""
        cdef Call call = <Call>self.slots[self.slot_of(number)]
        return call if call is not None and call.number == number else None

    cdef inline int remove(self, Call call) except -1:
        if self.find(call.number) is call:
            self.slots[self.slot_of(call.number)] = None
            self.used -= 1
        return 0

    cdef int grow(self) except -1:
        cdef Call call
        calls = self.as_list()
        self.slots = [None] * (2 * len(self.slots))
        for call in calls:
            self.slots[self.slot_of(call.number)] = call
        return 0

    cdef list as_list(self):
        return [call for call in self.slots if call is not None]

    def take_all(self, uint64_t last_number):
        """Take the calls out one by one, the oldest first: there may be 100,000."""
        cdef uint64_t number
        for number in range(last_number + 1, last_number + 1 + len(self.slots)):
            call, self.slots[self.slot_of(number)] = self.slots[self.slot_of(number)], None
            if call is not None:
                yield call


# === errors
#
# Errors of calls between nodes: sent as a code and its details, so that the caller gets the exception that a local
# server would raise. Values that cannot be sent are replaced by their text.

from zmqcluster.native.error_copies import REFUSAL_LABELS, describe_error, rebuild_error, refusal_by_text

cdef uint64_t REASON_BYTES_MAX = constants.MESSAGE_BYTES_MAX // 2   # the rest is for the other fields of the envelope
cdef Py_ssize_t REASON_TEXT_MAX = 10_000
cdef str REPLY_DROPPED = "the connection to the caller is full"


cpdef tuple failure_code(object error, bint is_refusal=False, bint is_declared=False):
    """Return the code and the details of the exception of a failed call.

    The caller's node builds copies of errors that are not ours, see error_copies.py.

    Args:
        is_refusal: the server passes the error on, so it is about another process.
        is_declared: by the method that has raised the error.
    """
    if type(error) is Overloaded and is_refusal:    # it would say that this call did not run
        error = CallTimeout(error.server, error.timeout_s)
    if type(error) is ServerExited and not is_refusal:
        return "exited", error.reason
    if type(error) is NoProcessError and not is_refusal:
        return "noproc", None
    if type(error) in REFUSAL_LABELS:
        return "error", ("LinkBusy", (REFUSAL_LABELS[type(error)], text_of(str, error)))
    if is_own_error(error):
        fields = tuple([portable(field) for field in error.args])
        if len(encode(fields)) <= REASON_BYTES_MAX:
            return "error", (type(error).__name__, fields)
    else:
        try:
            description = describe_error(error, text_of(str, error), is_declared)
            if len(encode(description)) <= REASON_BYTES_MAX:
                return "raised", description
        except Exception:                           # such as an attribute whose name is no text: its text arrives
            pass
    return "refused", (type(error).__name__, text_of(str, error))


cdef inline bint is_own_refusal(Call call) except -1:
    """Whether ``call`` has failed because its own server is overloaded, and not one that its handler has called."""
    return type(call.value) is Overloaded and not call.is_refused and call.value.server == call.server


cdef bint is_own_error(object error) except -1:
    return isinstance(error, ClusterError) and getattr(errors, type(error).__name__, None) is type(error)


cdef object copy_failure(Call call, object error):
    """Return the error of a local call as another node would raise it. Ours keep their details."""
    if is_own_error(error) or isinstance(call.request, LocalMessage):
        return error
    code, detail = failure_code(error, True, call.is_declared)
    return failure_error(code, detail, call.server)


cdef object portable(object value):
    """Return the value, or its repr where it cannot be sent."""
    try:
        encode(value)
    except Exception:
        return text_of(repr, value)
    return value


cdef str text_of(object form, object value):
    """Return str(value) or repr(value), cut to REASON_TEXT_MAX. Never raises."""
    try:
        return form(value)[:REASON_TEXT_MAX].encode("utf-8", "replace").decode()
    except Exception:
        return f"<{type(value).__name__}>"


cdef object unsendable_reply(object server, object error):
    """Return the caller's exception for a reply that cannot be sent: an EncodeError would seem to mean the request."""
    if type(error) is EncodeError:
        return UnsendableReply(server, f"{error.path}: {error.problem}")
    if type(error) is FrameTooLarge:
        return UnsendableReply(server, f"{error.size_bytes} bytes are more than the limit of {error.limit_bytes}")
    return UnsendableReply(server, text_of(str, error))


cdef object error_of_call(Call call, str code, object detail):
    """As ``failure_error``. An Overloaded of the called server names it, and the timeout, as the caller did."""
    if code != "overloaded":
        return failure_error(code, detail, call.server)
    queue_length, cause, store_problem, server_class = detail[:4]
    error = refusal_of_call(call, queue_length, cause, server_class)
    if store_problem:
        error.with_details(store_problem=store_problem)
    return error


cpdef object failure_error(str code, object detail, object server):
    """Return the exception for a FAIL envelope. Raises TypeError or ValueError for malformed details.

    A peer of another version may have other errors, or errors with other fields. They become a CallRefused with the
    text.
    """
    if code == "exited":
        return ServerExited(server, detail)
    if code == "noproc":
        return NoProcessError(server)
    if code == "refused":
        kind, text = detail
        return refusal_by_text(server, kind, text)
    if code == "raised":
        return rebuild_error(detail, server)
    if code == "error" and type(detail) is tuple:
        name, fields = detail
        for cls, label in REFUSAL_LABELS.items():
            if name == "LinkBusy" and len(fields) == 2 and fields[0] == label:
                return cls(fields[1])
        cls = getattr(errors, name, None)
        try:
            if issubclass(cls, ClusterError):
                return cls(*fields)
        except TypeError:
            pass
        return CallRefused(server, name, ", ".join([text_of(str, field) for field in fields]))
    return InternalError(f"unknown failure {code!r} from {server!r}")


# === busy polling
#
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
# A thread that makes a chain of requests polls for its replies by the same rules: see bus/requests.pxi.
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
