# Timers. All of them are on one timer wheel (timer_wheel.pxd), and one call_later of the loop waits for the next to
# fire. A tick is a millisecond since the scheduler was created. A timer never fires early.
#
# Timeouts of a second and more, which nearly every call has, read the clock that the kernel sets at its own ticks.
# That takes half the time, and in exchange they fire up to 10 ms later.
#
# With the GIL the wheel borrows its entries: one that is freed removes itself. Without the GIL that could happen in
# another thread while the loop fires it, so the wheel owns a reference to each, and reports it to the collector.

cdef uint64_t COARSE_CLOCK_LAG_NS_MAX = 10_000_000
cdef double COARSE_DELAY_S_MIN = 1


cdef inline uint64_t coarse_ns() noexcept:
    """A time on the clock of monotonic_ns, at most COARSE_CLOCK_LAG_NS_MAX ago."""
    cdef timespec now
    clock_gettime(COARSE_CLOCK, &now)
    return <uint64_t>now.tv_sec * 1000000000ULL + <uint64_t>now.tv_nsec


cdef inline uint64_t monotonic_ns() noexcept nogil:
    cdef timespec now
    clock_gettime(MONOTONIC_CLOCK, &now)
    return <uint64_t>now.tv_sec * 1000000000ULL + <uint64_t>now.tv_nsec


cdef inline uint64_t clock_ns(Scheduler scheduler) except? 0:
    if scheduler.virtual:
        return <uint64_t>(<double>scheduler.loop.time() * 1e9 + 0.5)
    return monotonic_ns()


cdef inline double seconds_of(object timeout_s) except -2:
    """Convert a timeout to seconds; None, which means no timeout, becomes -1. Raises ConfigError."""
    if type(timeout_s) is float and <double>timeout_s >= 0:
        return <double>timeout_s
    return convert_timeout(timeout_s)


cdef double convert_timeout(object timeout_s) except -2:
    cdef double seconds = -1.0
    if timeout_s is None:
        return -1.0
    if type(timeout_s) is float or (type(timeout_s) is not bool and hasattr(timeout_s, "__float__")):
        seconds = timeout_s
    if not seconds >= 0:
        raise ConfigError(f"a timeout is None or a number of seconds of at least 0, not {timeout_s!r}")
    return seconds


cdef int arm(Runnable runnable, double delay_s) except -1:
    """Start the timer of ``runnable``: it fires after ``delay_s``, rounded up to a tick."""
    cdef Scheduler scheduler = runnable.scheduler
    cdef bint is_coarse = delay_s >= COARSE_DELAY_S_MIN and not scheduler.virtual
    cdef uint64_t now_ns = max(coarse_ns(), scheduler.started_ns) if is_coarse else clock_ns(scheduler)
    cdef uint64_t delay_ns, due
    now_ns -= scheduler.started_ns
    disarm(runnable)
    if scheduler.wheel.count == 0:
        scheduler.wheel.now = now_ns // 1000000
    delay_ns = 0 if not delay_s > 0 else <uint64_t>(delay_s * 1e9) if delay_s < 3e8 else <uint64_t>3e17
    if is_coarse:
        delay_ns += COARSE_CLOCK_LAG_NS_MAX
    due = (now_ns + delay_ns + 999999) // 1000000
    if due <= scheduler.wheel.now:
        due = scheduler.wheel.now + 1
    add_timer(runnable, due)
    if scheduler.tick_handle is None or due < scheduler.tick_due:
        if is_direct_sender():
            postpone(scheduler, partial(_wake_by, scheduler, due))
        else:
            wake_at(scheduler, due)
    return 0


def _wake_by(Scheduler scheduler, uint64_t due):
    if scheduler.tick_handle is None or due < scheduler.tick_due:
        wake_at(scheduler, due)


cdef inline void add_timer(Runnable runnable, uint64_t due) noexcept:
    wheel_add(&runnable.scheduler.wheel, &runnable.timer, due)
    if FREE_THREADED:
        Py_INCREF(runnable)


cdef inline void disarm(Runnable runnable) noexcept:
    if runnable.timer.next != NULL:
        wheel_remove(&runnable.scheduler.wheel, &runnable.timer)
        if FREE_THREADED:
            Py_DECREF(runnable)


cdef int64_t nanoseconds_until(Scheduler scheduler, uint64_t due) except? -1:
    """May be negative."""
    return <int64_t>(scheduler.started_ns + due * 1000000) - <int64_t>clock_ns(scheduler)


cdef int wake_at(Scheduler scheduler, uint64_t due) except -1:
    """Let the loop call on_tick at the tick ``due``, instead of when it was to."""
    if scheduler.tick_handle is not None:
        scheduler.tick_handle.cancel()
    scheduler.tick_due = due
    scheduler.tick_handle = scheduler.loop.call_later(
        max(0, nanoseconds_until(scheduler, due)) * 1e-9, scheduler.on_tick, context=scheduler.turn_context)
    return 0


cdef int fire_timers(Scheduler scheduler) except -1:
    """Fire the timers that are due, and arrange the call for the next one."""
    cdef uint64_t slack_ns = 500 if scheduler.virtual else 0    # rounding error of a float of seconds after 100 years
    cdef uint64_t now = (clock_ns(scheduler) - scheduler.started_ns + slack_ns) // 1000000
    cdef int level, slot
    cdef uint64_t due
    cdef TimerEntry fired
    cdef TimerEntry* entry
    scheduler.tick_handle = None
    while wheel_next(&scheduler.wheel, &level, &slot, &due):
        if due > now:
            return wake_at(scheduler, due)
        scheduler.wheel.now = due
        wheel_take_slot(&scheduler.wheel, level, slot, &fired)
        while (entry := wheel_pop(&scheduler.wheel, &fired)) != NULL:
            if entry_due(entry) > due:              # it was in a slot of a wider level: move it to a narrower one
                wheel_add(&scheduler.wheel, entry, entry_due(entry))
                continue
            try:
                runnable_of(entry).on_timer()
            except BaseException as error:          # continue: ``fired`` is on the stack, so no entry may stay in it
                scheduler.report_error("zmqcluster: a timer failed", error)
            if FREE_THREADED:
                Py_DECREF(runnable_of(entry))
    if scheduler.wheel.now < now:
        scheduler.wheel.now = now
    return 0


# --- send_after

@cython.final
cdef class SendAfter(Runnable):
    """A message that is sent when its timer fires."""
    cdef object dest
    cdef object message
    cdef readonly Ref ref

    def __dealloc__(self):
        disarm(self)

    cdef int on_timer(self) except -1:
        self.scheduler.timers.pop(self.ref, None)
        return send_or_drop(self.scheduler, self.dest, self.message)


cdef Ref send_after(Scheduler scheduler, double delay_s, object dest, object message):
    cdef SendAfter send_timer = SendAfter.__new__(SendAfter)
    if not (0 <= delay_s):
        raise ConfigError(f"a delay is a number of seconds of at least 0, not {delay_s!r}")
    if type(dest) is not Ref and not is_resolved(dest):
        whereis_of(dest)                            # raises here, because nobody could handle it when the timer fires
    send_timer.scheduler = scheduler
    send_timer.dest = dest
    send_timer.message = message
    send_timer.ref = scheduler.make_ref()
    scheduler.timers[send_timer.ref] = send_timer
    if scheduler.hides_processes and type(dest) is Pid and not PyObject_GC_IsTracked(message):
        PyObject_GC_UnTrack(<PyObject*>send_timer)      # see process_table.pxi: there may be one for each process
    arm(send_timer, delay_s)
    if is_durable(running_process()) and not isinstance(message, LocalMessage):
        note_timer(getattr(running_process().server, "_saved", None))
    if scheduler.start_observer is not None:
        scheduler.start_observer(send_timer.ref)
    return send_timer.ref


cdef inline void note_timer(CommitTracker state) noexcept:
    if state is not None:
        state.has_set_timer = 1


cdef object seconds_left(SendAfter send_timer):
    """None when the timer does not exist."""
    if send_timer is None:
        return None
    return max(0, nanoseconds_until(send_timer.scheduler, entry_due(&send_timer.timer))) * 1e-9
