# Load shedding: a call that cannot be answered in time fails with Overloaded, and does not run.
#
#    a call comes ── admit ──> mailbox ── shed_first ──> handler ── end_timing ──> service times
#                      └─> refused          ├─> refused: the estimate was too short, or the overload persists
#                                           └─> expired: its deadline has passed
#
# The expected wait is the work in the server's mailbox, plus that of the servers with which it takes turns. The
# state of the queue says how long the wait may be. A call that finds no queue is always admitted, so
# the service times follow a handler that has become faster.

# --- Deadlines of calls: a server does not begin a call whose caller has timed out.
#
#    a call of this node      its deadline is that of its timer
#    a call of another node   it carries its timeout, which counts from its arrival, so it never expires there before
#                             its caller has timed out, however long it was in buffers
#
# These calls always run: those without a timeout or with one of 0, those of a node that sends no deadlines, system
# calls, calls to the servers of the package, those that have waited for a suspended server, and admitted ones of this
# node that nobody awaits. Cancelling does not withdraw a call: it runs unless its deadline passes first.

cdef double DEADLINE_S_MAX = 1e6        # a longer timeout counts as none


cdef inline bint has_deadline(Call call) noexcept:
    return 0 < call.timeout_s < DEADLINE_S_MAX


cdef inline double deadline_s(Call call) noexcept:
    """The deadline of a call that has one, on the clock of ``clock_ns``."""
    if call.incoming:
        return call.began_ns * 1e-9 + call.timeout_s
    return call.scheduler.started_ns * 1e-9 + (entry_due(&call.timer) + call.lead_ms) * 1e-3


cdef inline uint64_t timeout_to_send(Call call) noexcept:
    """In milliseconds, rounded up; 0 for a call without a deadline."""
    return <uint64_t>(call.timeout_s * 1000 + 0.999) if has_deadline(call) else 0


cdef inline int read_deadline(Call call, Cursor* cursor) except -1:
    """Read the timeout of a call from another node. It has arrived by the end of this batch of frames."""
    cdef Scheduler scheduler = call.scheduler
    cdef uint64_t timeout_ms = 0
    get_varint(cursor, &timeout_ms)
    call.timeout_s = timeout_ms * 1e-3
    if not scheduler.batch_began_ns:                # a virtual clock is slow, and read only if it is needed
        scheduler.batch_began_ns = clock_ns(scheduler)
    call.began_ns = clock_ns(scheduler) if reads_ahead(scheduler) else scheduler.batch_began_ns + BATCH_NS_MAX
    return 0


cdef inline double clock_s(Scheduler scheduler) except? -1:
    return clock_ns(scheduler) * 1e-9


cdef inline bint is_awaited(Call call) noexcept:
    return call.incoming or call.waiter is not None or call.listener is not None or call.callbacks is not None


cdef bint has_caller_gone(Call call) except -1:
    """Whether no reply to ``call`` would be read any more."""
    if call.state != OPEN or not call.incoming:
        return call.state != OPEN
    return call.connection.status != UP or (has_deadline(call) and clock_s(call.scheduler) > deadline_s(call))


cdef bint may_shed(Process process, Call call) except -1:
    """Whether ``call``, which is for the server ``process``, may be dropped or refused."""
    return (has_deadline(call) and not call.is_promise and call.callee is None and not call.is_kept
            and not process.flags & SUSPENDED and not is_system_call(call)
            and getattr(type(process.server), "_sheds_load", False))


cdef void keep_calls(Process process) noexcept:
    """The calls in the mailbox of a suspended server run when it resumes, however late that is."""
    cdef uint32_t position
    cdef PyObject* message
    for position in range(process.mailbox.used):
        message = ring_at(&process.mailbox, position)
        if message != NULL and Py_TYPE(message) == <PyTypeObject*>Call:
            (<Call>message).is_kept = 1


cdef inline bint may_have_expired(PyObject* message) noexcept:
    """The quick test before each message of a server. It reads no clock."""
    if Py_TYPE(message) != <PyTypeObject*>Call:
        return False
    if not (<Call>message).incoming:
        return (<Call>message).state != OPEN
    return 0 < (<Call>message).timeout_s < (
        <int64_t>((<Call>message).scheduler.turn_began_ns - (<Call>message).began_ns) * 1e-9)


cdef bint has_expired(Process process, object message, double now_s) except -1:
    """Whether ``message`` is a call that ``process`` must not begin any more."""
    if type(message) is not Call:
        return False
    cdef Call call = <Call>message
    if call.incoming or call.state == CANCELLED:
        return now_s > deadline_s(call) and may_shed(process, call)
    return call.was_given_up and may_shed(process, call)


cdef int remove_expired(Process process, double now_s) except -1:
    """Remove the expired calls from the whole mailbox. The other messages keep their order."""
    cdef uint32_t position, slots_count = process.mailbox.used
    cdef PyObject* found
    cdef list expired = []                          # freed at the end, because that may run code of the program
    for position in range(slots_count):
        found = ring_at(&process.mailbox, position)
        if found != NULL and has_expired(process, <object>found, now_s):
            break
    else:
        return 0
    cdef dict origins = save_origins(process)
    for position in range(slots_count - process.mailbox.holes):
        message = steal(ring_pop(&process.mailbox))
        if has_expired(process, message, now_s):
            expired.append(message)
        else:
            ring_push(&process.mailbox, message)
    restore_origins(process, origins)
    process.ensure_extras()
    process.extras.dropped_count += slots_count     # a selective receive starts again
    return report_shed(process, "call_expired", len(expired))


cdef int report_shed(Process process, str reason, Py_ssize_t count) except -1:
    process.scheduler.call_hook("on_overload", (reason, process.behaviour.name, count))
    return 0


def time_left_s():
    """Return the time until the caller of the current handler times out, in seconds. After the timeout, return 0.0.

    The result is None if there is no deadline: outside the handler of a call, for a call whose timeout is None or 0,
    and for a call from a node whose release sends no deadline. Calls that the handler makes have their own timeouts. To
    pass the deadline on, use ``server.method.within(zc.time_left_s())``.
    """
    cdef Call call
    if not is_in_process():
        return None
    cdef Process running = running_process()
    if type(running.current_message) is Call:
        call = <Call>running.current_message
    elif current_server == <PyObject*>running and running.phase == SERVING:
        call = <Call>current_call
    else:
        return None
    if call.is_promise or not has_deadline(call):
        return None
    return max(0.0, min(call.timeout_s, deadline_s(call) - clock_s(call.scheduler)))


# --- The recent service time of one handler.
#
# The estimate errs on the short side, because a call that is refused wrongly is worse than one that expires: it is the
# mean of the last 16 times without the longest, and at most the longest of the last 4. Before 4 times it is 0. A single
# slow call therefore causes no refusals, and the estimate follows a handler that has become fast within 4 calls.

cdef enum:
    SAMPLES_MAX = 16
    SAMPLES_MIN = 4


@cython.final
@cython.no_gc
cdef class ServiceTime:
    cdef float samples_s[SAMPLES_MAX]   # a ring
    cdef uint64_t samples_count
    cdef double estimate_s
    cdef uint32_t queued_count          # messages for this handler in the mailbox: see Workload

    cdef void add(self, double sample_s) noexcept:
        cdef double total_s = 0, longest_s = 0, recent_s = 0
        cdef int age, count
        self.samples_s[self.samples_count % SAMPLES_MAX] = sample_s
        self.samples_count += 1
        count = min(self.samples_count, <uint64_t>SAMPLES_MAX)
        if count < SAMPLES_MIN:
            return
        for age in range(count):
            sample_s = self.samples_s[(self.samples_count - 1 - age) % SAMPLES_MAX]
            total_s += sample_s
            longest_s = max(longest_s, sample_s)
            if age < SAMPLES_MIN:
                recent_s = longest_s
        self.estimate_s = min((total_s - longest_s) / (count - 1), recent_s)


cdef ServiceTime service_time_in(dict times, object handler):
    found = times.get(handler)
    if found is None:
        found = times[handler] = ServiceTime.__new__(ServiceTime)
    return <ServiceTime>found


cdef object handler_of(Behaviour behaviour, object message):
    """The function that handles ``message``; None if there is no such method."""
    if isinstance(message, Cast):
        return behaviour.handle_cast if (<Cast>message).method is None else behaviour.casts.get((<Cast>message).method)
    if type(message) is not Call:
        return behaviour.handle_info
    cdef Call call = <Call>message
    if call.method is None:
        return behaviour.handle_call
    if is_receipted(call):
        return behaviour.casts.get(call.request[0])
    if call.method == "@once" and type(call.request) is tuple and call.request and type(call.request[0]) is str:
        return behaviour.calls.get(call.request[0])
    return behaviour.calls.get(call.method)


# --- The state of one queue under load: a mailbox, or the run queue of the node. It distinguishes a burst from
# sustained overload.
#
#    calm ── a call is refused ──> shedding ── two windows bring more work than time ───────────> lasting
#      ^─────────────────────────────┴── the excess work is used up ────────────────────────────────┘
#
#    calm       a call is admitted if it can be answered within its timeout: a burst may use all of that
#    shedding   within three quarters of it: the rest is for the reply's transit, and for errors of the estimate
#    lasting    if it also waits at most half of it, and half a second: a longer queue would answer no more calls, and
#               delay those that come after the load. Source: CoDel, as Facebook's "Fail at Scale" uses it
#
# Calls with a longer timeout than any that was refused are always judged as in a calm queue.

cdef double OVERLOAD_WINDOW_S = 0.25
cdef double STANDING_WAIT_S_MAX = 0.5
cdef double EXCESS_S_MAX = 0.75         # a shorter gap in the load does not end the overload


cdef struct OverloadState:
    double timeout_s                    # the longest of a refused call; 0: calm
    double window_began_s
    double offered_s                    # the work of the calls that came in this window, also of the refused ones
    double excess_s                     # by which the work of the past windows exceeds their time
    uint32_t full_windows_count


cdef void note_refusal(OverloadState* state, double timeout_s, double now_s) noexcept:
    if state.timeout_s == 0:
        state.window_began_s, state.offered_s, state.full_windows_count = now_s, 0, 0
        state.excess_s = 0
    state.timeout_s = max(state.timeout_s, timeout_s)


cdef void note_offer(OverloadState* state, double work_s, double now_s) noexcept:
    """Record the work of an arriving call; 0 if only time has passed."""
    cdef double window_s = now_s - state.window_began_s
    if state.timeout_s == 0:
        return
    if window_s >= OVERLOAD_WINDOW_S:
        state.excess_s = min(state.excess_s + state.offered_s - window_s, EXCESS_S_MAX)
        if state.excess_s <= 0:
            state.timeout_s = 0
        state.full_windows_count += state.offered_s > window_s
        state.window_began_s, state.offered_s = now_s, 0
    state.offered_s += work_s


cdef inline bint is_lasting(OverloadState* state, double timeout_s) noexcept:
    return timeout_s <= state.timeout_s and state.full_windows_count >= 2


cdef inline double standing_wait_s(double timeout_s) noexcept:
    return min(timeout_s / 2, STANDING_WAIT_S_MAX)


cdef double wait_s_max(OverloadState* state, double timeout_s, double service_s) noexcept:
    """How long a call may be expected to wait before its handler, which takes ``service_s``, begins."""
    if timeout_s > state.timeout_s:
        return timeout_s - service_s
    if is_lasting(state, timeout_s):
        return min(0.75 * timeout_s - service_s, standing_wait_s(timeout_s))
    return 0.75 * timeout_s - service_s


# --- The workload of one server: how long its handlers take, and how many messages wait for each.
#
#    mailbox   [ m m m m m m m | m m . . . ]     those before the bar are counted in their ServiceTime; the others are
#                counted_count ^                 counted when the next call comes, so sending costs nothing more
#
# A server has one only while calls have to wait for it. A handler that receives messages itself can
# make the counts wrong for a moment; they start again each second.

@cython.final
cdef class Workload:
    cdef dict times                     # handler -> ServiceTime, from its beginning to its end
    cdef uint32_t counted_count         # slots of the mailbox
    cdef ServiceTime current            # of the handler that runs, or None
    cdef double current_began_s
    cdef OverloadState overload
    cdef bint was_needed                # since the last sweep

    def __cinit__(self):
        self.times = {}

    cdef int forget_counts(self) except -1:
        self.counted_count = 0
        for time in self.times.values():
            (<ServiceTime>time).queued_count = 0
        return 0

    cdef double work_s(self, Process process, double now_s) except -1:
        """The time that ``process`` needs for its mailbox, and for the rest of the handler that runs."""
        cdef double total_s = 0
        cdef PyObject* message
        cdef ServiceTime time
        if self.counted_count > process.mailbox.used:
            self.forget_counts()
        while self.counted_count < process.mailbox.used:
            message = ring_at(&process.mailbox, self.counted_count)
            self.counted_count += 1
            if message != NULL:
                time = service_time_in(self.times, handler_of(process.behaviour, <object>message))
                time.queued_count += 1
        for time in self.times.values():
            total_s += time.queued_count * time.estimate_s
        if self.current is not None:
            total_s += max(0, self.current_began_s + self.current.estimate_s - now_s)
        return total_s

    cdef void count_taken(self, ServiceTime time) noexcept:
        """The first message, which is for the handler of ``time``, leaves the mailbox."""
        if self.counted_count:
            self.counted_count -= 1
            time.queued_count -= time.queued_count > 0

    cdef int end_handler(self, double now_s) except -1:
        if self.current is not None:
            self.current.add(now_s - self.current_began_s)
            self.current = None
        return 0


# --- The load of a node: the workloads of its servers, and the work in its run queue. A node without load measures
# nothing.
#
#    CALM ── a turn was long ──> PROBING ── a handler held the loop for long ──> STRAINED
#      ^── 64 quick handlers ───────┘                                               │
#      ^── no such handler for a quarter of a second ───────────────────────────────┘
#
# Unless it is calm, the node times how long each handler holds the loop. A strained node also ends its turn after each
# slow handler, and reads all that its peers have sent before the next one. As a result replies are sent at once, and
# calls wait in mailboxes, where their time counts and they can be refused, and not in sockets.
#
# A server gets a Workload when a call waits while it is in an async handler, paused, or busy on a strained node. Each
# second a sweep removes the expired calls of these servers, and the workloads that are not needed any more.

cdef enum Strain:
    CALM
    PROBING
    STRAINED

cdef uint64_t LONG_TURN_NS = 2 * constants.LONG_TURN_NS_MAX
cdef uint64_t STRAINED_BATCH_NS_MAX = 20_000_000    # of reading frames: some thousand calls can be refused in it
cdef double SLOW_HANDLER_S = 1.25e-9 * constants.TURN_NS_MAX
cdef double STRAIN_S = 0.25
cdef double SWEEP_INTERVAL_S = 1
cdef uint32_t PROBES_COUNT = 64


@cython.final
cdef class NodeLoad(Runnable):
    """Its timer is that of the sweep."""
    cdef dict workloads                  # id of a process with the flag HAS_WORKLOAD -> Workload
    cdef dict loop_times                # handler -> ServiceTime, for which it holds the loop
    cdef object timed_handler           # that runs now
    cdef double timed_since_s           # negative: none runs
    cdef uint32_t probes_left
    cdef double strained_until_s
    cdef double round_s                 # the work of the first message of each server in the run queue
    cdef double ready_s                 # that of all their messages
    cdef double measured_s              # when these two were
    cdef OverloadState overload

    def __dealloc__(self):
        disarm(self)

    cdef int on_timer(self) except -1:
        cdef double now_s = clock_s(self.scheduler)
        for id, workload in list(self.workloads.items()):
            if not sweep_workload(self.scheduler.find(id), <Workload>workload, now_s):
                del self.workloads[id]
        if now_s > self.strained_until_s:
            self.scheduler.strain = CALM
            self.loop_times.clear()
        return self.sweep_later() if self.workloads or self.scheduler.strain else 0

    cdef int sweep_later(self) except -1:
        return arm(self, SWEEP_INTERVAL_S) if self.timer.next == NULL and not self.scheduler.closing else 0

    cdef double loop_time_s(self, object handler) except -1:
        found = self.loop_times.get(handler)
        return 0 if found is None else (<ServiceTime>found).estimate_s

    cdef double first_message_s(self, Process process) except -1:
        """How long ``process`` holds the loop with its next message; 0 if it is no server in the run queue."""
        if not (process.queued and process.phase == SERVING and process.mailbox.used):
            return 0
        return self.loop_time_s(handler_of(process.behaviour, <object>ring_at(&process.mailbox, 0)))

    cdef int measure_run_queue(self, double now_s) except -1:
        """Set round_s and ready_s. A long queue is measured less often: at most a twentieth of the time."""
        cdef Ring* ready = &self.scheduler.ready
        cdef uint32_t position
        cdef double first_s
        if now_s - self.measured_s < ready.used * 1e-6:
            return 0
        self.measured_s, self.round_s, self.ready_s = now_s, 0, 0
        for position in range(ready.used):
            runnable = <object>ring_at(ready, position)
            if type(runnable) is Process:
                first_s = self.first_message_s(<Process>runnable)
                self.round_s += first_s
                self.ready_s += first_s * (<Process>runnable).mailbox.used
        return 0

    cdef double work_of_others_s(self, Process process, double now_s) except -1:
        """How long other servers hold the loop before ``process`` reaches the end of its mailbox. They take turns."""
        cdef double first_s = self.first_message_s(process)
        cdef double rounds_count = 1 + process.mailbox.used * min(1.0, first_s / SLOW_HANDLER_S)
        self.measure_run_queue(now_s)
        return max(0.0, min(rounds_count * (self.round_s - first_s), self.ready_s - first_s * process.mailbox.used))

    cdef void add_work(self, Process process, double work_s) noexcept:
        """A call that holds the loop for ``work_s`` is admitted to ``process``."""
        self.ready_s += work_s
        if process.waiting:
            self.round_s += work_s

    cdef int add_loop_time(self, object handler, double took_s, double now_s) except -1:
        service_time_in(self.loop_times, handler).add(took_s)
        if took_s > SLOW_HANDLER_S:
            self.scheduler.strain = STRAINED
            self.scheduler.turn_over = 1
            self.strained_until_s = now_s + STRAIN_S
        elif self.probes_left:
            self.probes_left -= 1
        elif now_s > self.strained_until_s:
            self.scheduler.strain = CALM
        return self.sweep_later()


cdef NodeLoad load_of(Scheduler scheduler):
    if scheduler.load is None:
        scheduler.load = NodeLoad.__new__(NodeLoad)
        scheduler.load.scheduler = scheduler
        scheduler.load.workloads = {}
        scheduler.load.loop_times = {}
        scheduler.load.timed_since_s = -1
    return scheduler.load


cdef int on_long_turn(Scheduler scheduler) except -1:
    """Find out whether handlers are the cause."""
    if scheduler.strain == CALM:
        load_of(scheduler).probes_left = PROBES_COUNT
        scheduler.strain = PROBING
    return 0


cdef inline Workload workload_of(Process process):
    """None if it has none."""
    return process.scheduler.load.workloads.get(process.id) if process.flags & HAS_WORKLOAD else None


cdef Workload ensure_workload(Process process):
    cdef NodeLoad load = load_of(process.scheduler)
    cdef Workload workload = workload_of(process)
    if workload is None:
        workload = load.workloads[process.id] = Workload.__new__(Workload)
        process.flags |= HAS_WORKLOAD
        load.sweep_later()
    workload.was_needed = True
    return workload


cdef bint sweep_workload(Process process, Workload workload, double now_s) except -1:
    """Remove the expired calls of ``process``, which is None if it has ended. Return whether it keeps its workload."""
    if process is None:
        return False
    remove_expired(process, now_s)
    workload.forget_counts()
    if workload.was_needed or is_held_up(process):
        workload.was_needed = False
        return True
    process.flags &= ~HAS_WORKLOAD
    return False


cdef inline bint is_held_up(Process process) noexcept:
    """Whether a server cannot take a message, even if it is its turn."""
    return process.phase != SERVING or process.pause_count


# --- Admitting and refusing calls

cdef str SLOW_SERVER = "it cannot answer in time"
cdef str SLOW_NODE = "its node cannot answer in time"
cdef double REFUSAL_DELAY_S = 0.001     # a caller that retries without a pause must not hold the loop


cdef inline bint needs_admission(Process process) noexcept:
    return process.scheduler.strain == STRAINED or process.flags & HAS_WORKLOAD or is_held_up(process)


cdef inline bint is_waking(Process process) noexcept:
    """Whether it is a worker that a message has started. That message alone is no queue, and needs no Workload."""
    return process.phase == SLOW_PATH and process.current_message is None and is_durable(process)


cdef bint admit(Process process, Call call) except -1:
    """Return whether ``call`` may enter the mailbox of the server ``process``. If not, it is refused."""
    if process.exiting or process.exited or not may_shed(process, call):
        return True
    cdef NodeLoad load = load_of(process.scheduler)
    cdef bint is_strained = process.scheduler.strain == STRAINED
    cdef bint must_wait = (is_held_up(process) or is_strained) if process.mailbox.used \
        else is_held_up(process) and not is_waking(process)
    cdef Workload workload = ensure_workload(process) if must_wait else workload_of(process)
    cdef double now_s = clock_s(process.scheduler)
    cdef double own_s = 0, others_s = 0, loop_s = 0, service_s = 0, limit_s
    handler = handler_of(process.behaviour, call)
    if is_strained:
        service_s = loop_s = load.loop_time_s(handler)
        others_s = load.work_of_others_s(process, now_s)
        note_offer(&load.overload, loop_s, now_s)
    limit_s = call.timeout_s - service_s
    if workload is not None:
        service_s = service_time_in(workload.times, handler).estimate_s or loop_s
        own_s = workload.work_s(process, now_s) or load.first_message_s(process) * process.mailbox.used
        note_offer(&workload.overload, service_s, now_s)
        limit_s = wait_s_max(&workload.overload, call.timeout_s, service_s)
    cdef bint is_node_slow = others_s > SLOW_HANDLER_S and others_s > own_s / 4
    if is_node_slow:
        limit_s = min(limit_s, wait_s_max(&load.overload, call.timeout_s, service_s))
    if own_s + others_s <= max(limit_s, 0) or not (process.mailbox.used or is_node_slow):
        load.add_work(process, loop_s)
        return True
    if workload is not None:
        note_refusal(&workload.overload, call.timeout_s, now_s)
    if is_node_slow:
        note_refusal(&load.overload, call.timeout_s, now_s)
    refuse(process, call, SLOW_NODE if others_s > own_s else SLOW_SERVER)
    return False


cdef int refuse(Process process, Call call, str cause) except -1:
    cdef uint32_t queue_length = process.mailbox.used - process.mailbox.holes
    if cause is SLOW_NODE:
        queue_length += process.scheduler.ready.used - process.queued
    report_shed(process, "call_refused", 1)
    return send_overloaded(process, call, cause, queue_length)


cdef int send_overloaded(Process process, Call call, str cause, uint32_t queue_length) except -1:
    if call.incoming:                               # making an exception would take a third of the time
        call.state = FAILED
        return call.connection.send_refusal(process.sender_id, call, queue_length, cause, "")
    call.value = refusal_of_call(call, queue_length, cause, process.behaviour.name)     # see Call.on_timer
    call.lead_ms = 0
    call.timeout_s = -1
    return arm(call, REFUSAL_DELAY_S)


cdef object refusal_of_call(Call call, object queue_length, object cause, object server_class):
    """Return the Overloaded for a call of this node. It shows no arguments: that would take too long in a flood."""
    error = Overloaded(call.server, None if call.timeout_s < 0 else call.timeout_s, queue_length, cause)
    if call.method is None:
        return error.with_details(server_class=server_class)
    request = f"{call.request[0] if call.method == '@once' else call.method}(...)"
    return error.with_details(server_class=server_class, request=request)


cdef int notice_queue(Process process) except -1:
    """A server has left messages in its mailbox. Time it if they are a burst of calls, which all found it idle."""
    cdef PyObject* first = ring_at(&process.mailbox, 0)
    if Py_TYPE(first) == <PyTypeObject*>Call and not process.exiting and may_shed(process, <Call>first):
        ensure_workload(process)
    return 0


cdef bint shed_first(Process process) except -1:
    """Remove the first message if it is a call that must not begin, and return True. Else begin to time its handler."""
    if process.flags & SUSPENDED:
        return False
    cdef Workload workload = workload_of(process)
    cdef NodeLoad load = load_of(process.scheduler)
    cdef double now_s = clock_s(process.scheduler)
    cdef ServiceTime time = None
    message = <object>ring_at(&process.mailbox, 0)
    handler = handler_of(process.behaviour, message)
    if workload is not None:
        time = service_time_in(workload.times, handler)
        workload.count_taken(time)
    if has_expired(process, message, now_s):
        Py_XDECREF(ring_pop(&process.mailbox))
        report_shed(process, "call_expired", 1)
        return True
    if type(message) is Call and is_too_late(
            process, <Call>message, workload, load.loop_time_s(handler), 0 if time is None else time.estimate_s, now_s):
        Py_XDECREF(ring_pop(&process.mailbox))
        refuse(process, <Call>message, SLOW_NODE if workload is None else SLOW_SERVER)
        return True
    if workload is not None:
        workload.current, workload.current_began_s = time, now_s
    load.timed_handler, load.timed_since_s = handler, now_s
    return False


cdef bint is_too_late(Process process, Call call, Workload workload, double loop_s, double service_s,
                      double now_s) except -1:
    """Whether a call has waited so long that its reply would be late, or that it keeps a standing queue long."""
    if call.state != OPEN or not has_deadline(call) or not is_awaited(call):
        return False
    cdef NodeLoad load = process.scheduler.load
    cdef double left_s = deadline_s(call) - now_s
    cdef double waited_s = call.timeout_s - left_s
    service_s = service_s or loop_s
    if not service_s or waited_s <= call.timeout_s / 10:
        return False
    if left_s < service_s:
        return may_shed(process, call)
    if waited_s <= 1.5 * standing_wait_s(call.timeout_s) + 2 * service_s:
        return False
    if workload is not None:
        note_offer(&workload.overload, 0, now_s)
        if is_lasting(&workload.overload, call.timeout_s):
            return may_shed(process, call)
    note_offer(&load.overload, 0, now_s)
    return loop_s > SLOW_HANDLER_S and is_lasting(&load.overload, call.timeout_s) and may_shed(process, call)


cdef int end_timing(Process process) except -1:
    """Called when a handler that ``shed_first`` admitted has returned, or awaits something."""
    cdef NodeLoad load = process.scheduler.load
    if load is None or load.timed_since_s < 0:
        return 0
    cdef double now_s = clock_s(process.scheduler)
    if process.scheduler.strain:
        load.add_loop_time(load.timed_handler, now_s - load.timed_since_s, now_s)
    load.timed_handler, load.timed_since_s = None, -1
    return end_service(process) if process.flags & HAS_WORKLOAD else 0


cdef int end_service(Process process) except -1:
    """If ``process`` is done with its message, count the time that it took."""
    cdef Workload workload = workload_of(process)
    if workload is not None and workload.current is not None and process.phase == SERVING:
        workload.end_handler(clock_s(process.scheduler))
        if not process.mailbox.used and not workload.overload.timeout_s:
            workload.times.clear()                  # it has kept up: the next burst may be of quicker calls
    return 0


# --- What the core does for the load shedding of starts, which durable/workers/start_queue.py decides.

cdef str SLOW_STARTS = "more workers are to start than can start in time"
SLOW_STARTS_CAUSE = SLOW_STARTS


@cython.final
cdef class AdmissionRule:
    """The rule of load shedding, for a queue that is no mailbox."""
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
