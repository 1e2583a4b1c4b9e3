# What the core does for the load shedding of starts, which durable/workers/start_queue.py decides.

cdef str SLOW_STARTS = "more workers are to start than can start in time"
SLOW_STARTS_CAUSE = SLOW_STARTS


@cython.final
cdef class AdmissionRule:
    """The rule of overload_state.pxi, for a queue that is no mailbox."""
    cdef OverloadState overload

    def admits(self, double wait_s, double service_s, double work_s, double timeout_s, double now_s):
        """Judge a call that would wait ``wait_s``, then take ``service_s``, and delay later ones by ``work_s``."""
        note_offer(&self.overload, work_s, now_s)
        if wait_s <= max(wait_s_max(&self.overload, timeout_s, service_s), 0):
            return True
        note_refusal(&self.overload, timeout_s, now_s)
        return False

    def is_shedding(self, double now_s):
        """Whether a call was refused, and the excess work is not used up yet."""
        note_offer(&self.overload, 0, now_s)
        return self.overload.timeout_s != 0


cdef bint refuse_start(Scheduler scheduler, str address, Call call) except -1:
    """Refuse a call of another node if it would start a worker too late. Return whether it was refused."""
    if not has_deadline(call) or is_system_call(call):
        return False
    queue_length = scheduler.addresses.refuses(address, call.timeout_s)
    if not queue_length:
        return False
    scheduler.batch_has_starts = 1
    call.state = FAILED
    call.connection.send_refusal(0, call, queue_length, SLOW_STARTS, "")
    return True


def refuse_late_calls(Pid pid not None, double wait_s, uint32_t queue_length):
    """Refuse the calls to a starting worker that have used half of their time, and have less than ``wait_s`` left.

    Returns:
        how many were refused.
    """
    cdef Process process = require_scheduler("refuse_late_calls()").find_pid(pid)
    cdef uint32_t position
    cdef PyObject* message
    cdef list late = []
    if process is None or process.exiting or not is_waking(process):
        return 0
    cdef double now_s = clock_s(process.scheduler)
    for position in reversed(range(process.mailbox.used)):
        message = ring_at(&process.mailbox, position)
        if message != NULL and is_late_for(process, <object>message, wait_s, now_s):
            late.append(steal(ring_take(&process.mailbox, position)))
    for call in late:
        send_overloaded(process, <Call>call, SLOW_STARTS, queue_length)
    return len(late)


cdef bint is_late_for(Process process, object message, double wait_s, double now_s) except -1:
    if type(message) is not Call:
        return False
    cdef Call call = <Call>message
    return (call.state == OPEN and is_awaited(call) and may_shed(process, call)
            and deadline_s(call) - now_s < min(wait_s, call.timeout_s / 2))
