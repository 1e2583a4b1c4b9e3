# Holders of leases: a process with the flag LEASED begins no step and no handler after its lease is over.
#
# A timer cannot ensure that: an OS process may be paused anywhere, also in the middle of a turn, and then continues
# with whatever was ready. A holder therefore reads the clock before each step, each message, and each await that need
# not wait. From ``leases_due_ms`` on, the guards of the layer above kill the holders whose lease is over.

cdef int64_t NO_LEASE_MS = <int64_t>1 << 62


cdef int64_t lease_clock_ms(Scheduler scheduler) except? -1:
    cdef timespec now
    if scheduler.virtual:
        return <int64_t>(<double>scheduler.loop.time() * 1000)
    clock_gettime(LEASE_CLOCK, &now)
    return <int64_t>now.tv_sec * 1000 + now.tv_nsec // 1000000


cdef inline bint has_lost_lease(Process process) except -1:
    """Whether the process must not continue. Then it is exiting, and in the run queue."""
    return process.flags & LEASED and run_lease_guards(process.scheduler) and process.exiting


cdef bint run_lease_guards(Scheduler scheduler) except -1:
    """If a lease may be over, call the guards, outside of any process, and return True."""
    cdef int64_t now_ms = lease_clock_ms(scheduler)
    cdef int64_t due_ms = NO_LEASE_MS
    if now_ms < scheduler.leases_due_ms:
        return False
    cdef Process outer = running_process()
    set_running(None)
    try:
        for key, guard in list(scheduler.lease_guards.items()):
            next_ms = guard(now_ms)
            if next_ms is None:
                del scheduler.lease_guards[key]
            else:
                due_ms = min(due_ms, <int64_t>next_ms)
    finally:
        set_running(outer)
    scheduler.leases_due_ms = due_ms
    return True
