# Direct sends: while the host thread's loop is idle, a caller sends its message, request or reply in its own thread.
#
#    publish, request, a reply ──the loop is idle, and the case is plain──> the loop's own functions, in this thread
#                              └──otherwise──> the outbox
#
# This saves the wake of the loop, which would moreover wait for the GIL for as long as the caller computes.
#
# Invariant: a direct send does what the loop would do if it ran the outbox at this moment. An idle loop has no callback
# queued or running, so a direct send overtakes no earlier work, whichever thread has asked for that.
# Rule: a direct send runs no interpreted code, and keeps the GIL. So neither a callback of the loop nor a signal
# handler can see it half done. A case is *plain* if its path is compiled: the functions ``is_plain_*`` decide that in
# advance. A call that turns out to be necessary on the way is *postponed*: the loop makes it before its next callback.
# tests/cluster/bus/test_direct_sends.py fails if a change of these paths breaks the rule.

cdef extern from "Python.h":
    int PyGC_Disable()
    int PyGC_Enable()

cdef enum:
    DIRECT_BYTES_MAX = 64 * 1024        # in all for one connection, so that nothing enters a SenderQueue
    ENVELOPE_BYTES_MAX = 4 * 1024       # without the payload: the names in a head have at most 256 characters each
    ARGUMENT_HEAD_BYTES_MAX = 5
    SERIES_PAUSE_NS_MAX = 100_000       # between two messages of a *series*
    DIRECT_SERIES_MAX = 8               # so many direct sends cost about as much as one batch of the outbox
    DIRECT_WAIT_US = 50

cdef Thread direct_sender = NULL        # the thread that is in a direct send
cdef bint was_collector_enabled = False
cdef object postponed_calls = collections.deque()       # each with its scheduler


cdef bint begin_direct_send(Scheduler scheduler) except -1:
    """Return whether this thread may use the node. Then ``end_direct_send`` must follow."""
    global direct_sender, was_collector_enabled
    if host_activity is None or host_activity.loop is not scheduler.loop or host_activity.has_callbacks():
        return False
    if direct_sender != NULL or postponed_calls or scheduler.turn_requested or scheduler.closing:
        return False
    was_collector_enabled = PyGC_Disable()      # a collection runs finalizers
    if not host_activity.is_between_callbacks():
        restore_collector()
        return False
    direct_sender = current_thread()
    defer_turn(scheduler)
    return True


cdef int end_direct_send(Scheduler scheduler, bint is_sent) except -1:
    """Send the frames, and wake the loop if a call was postponed."""
    global direct_sender
    cdef LoopActivity activity = host_activity
    activity.direct_sends_count += is_sent
    try:
        return send_without_turn(scheduler)
    finally:
        direct_sender = NULL
        restore_collector()
        if postponed_calls:
            activity.wake_loop()


cdef inline void restore_collector() noexcept:
    if was_collector_enabled:
        PyGC_Enable()


# --- postponed calls

cdef inline bint is_direct_sender() noexcept:
    return direct_sender == current_thread()


cdef int postpone(Scheduler scheduler, object function) except -1:
    """``scheduler`` is None for a function that needs no context."""
    postponed_calls.append((scheduler, function))
    return 0


def call_or_postpone(Scheduler scheduler not None, function):
    """Call ``function``, unless this is a direct send."""
    if is_direct_sender():
        postpone(scheduler, function)
    else:
        function()


cdef int finish_direct_send() except -1:
    """On the loop, before a callback. It has to wait only if the rule was broken, as by the ``repr`` of an error."""
    while direct_sender != NULL:
        with nogil:
            usleep(DIRECT_WAIT_US)
    while postponed_calls:
        scheduler, function = postponed_calls.popleft()
        if scheduler is None:
            function()
            continue
        try:
            PyContext_Copy((<Scheduler>scheduler).context).run(function)
        except Exception as error:
            (<Scheduler>scheduler).report_error("zmqcluster: a call after a direct send failed", error)
    return 0


cdef int forget_direct_sends() except -1:
    """In a forked child."""
    global direct_sender
    direct_sender = NULL
    postponed_calls.clear()
    return 0


# --- what all three kinds need

cdef inline bint is_plain_outbox(BaseOutbox outbox) except -1:
    """Whether the loop would run a new item at once, and nothing before it."""
    return outbox.items.used == 0 and outbox.refusal is None and not outbox.is_retired and not outbox.unfinished


cdef bint is_plain_connection(PeerConnection connection) except -1:
    if connection is None or not may_send(connection) or connection.writing or has_unsent(connection):
        return False
    return connection.frame_sender.is_compiled


# --- messages

cdef inline bint may_publish_directly(BaseOutbox outbox, Delivery message) noexcept:
    """Count a message of another thread. A long series needs the outbox, which batches it.

    The first messages of a series do not show its length, so they follow the length of the last series.
    """
    if FREE_THREADED:
        return False
    if message.time_ns - outbox.published_ns > SERIES_PAUSE_NS_MAX:
        outbox.was_series_long = outbox.series_length > DIRECT_SERIES_MAX
        outbox.series_length = 0
    outbox.published_ns = message.time_ns
    outbox.series_length += 1
    return outbox.series_length <= DIRECT_SERIES_MAX and not outbox.was_series_long


cdef bint publish_directly(BaseOutbox outbox, Delivery message, bint must_book, object queue) except -1:
    """Return whether the message is sent. A message that need not book has been admitted: see admission.pxi."""
    cdef Scheduler scheduler = outbox.scheduler
    cdef Histories histories = outbox.routes.histories
    cdef bint is_sent = False
    if host_activity is None or host_activity.loop is not scheduler.loop:
        return False
    if clock_s(scheduler) >= histories.next_check_s:    # it is interpreted, so ``stamp_message`` must not find it due
        measure_sleep(histories, clock_s(scheduler))
    if not begin_direct_send(scheduler):
        return False
    try:
        now_s = clock_s(scheduler)
        if now_s < histories.next_check_s and is_plain_outbox(outbox) and is_plain_message(outbox.routes, message):
            if not must_book:
                is_sent = route_at_once(outbox, message, now_s, False)
            elif is_plain_gate(gate_of(outbox, message, queue)):
                is_sent = route_booked_at_once(outbox, message, queue, now_s)
    finally:
        end_direct_send(scheduler, is_sent)
    outbox.published_ns = wall_clock_ns()               # the send is no pause of the series
    return is_sent


cdef bint is_plain_message(Routes routes, Delivery message) except -1:
    """Whether it is short, and its route is fresh and leads only to other nodes that keep up."""
    cdef Publisher publisher = routes.scheduler.publisher
    cdef Route route = routes.cache.get(message.topic)
    if route is None or publisher is None or publisher.is_reviewing or routes.addressing.has_unassigned:
        return False
    if not is_fresh(routes, route) or route.receivers or route.sinks or route.latest_links:
        return False
    cdef size_t copies_count = 1 + (len(route.queues) if route.queues else 0)
    cdef size_t size_bytes = copies_count * (message.size_bytes + ENVELOPE_BYTES_MAX)
    if type(message.payload) is not bytes or size_bytes > DIRECT_BYTES_MAX:
        return False
    for link in route.links:
        if not is_plain_link(<BroadcastLink>link):
            return False
    if route.queues:
        for members in route.queues.values():
            for member in <list>members:
                if not is_plain_member(routes.addressing, <BaseMember>member):
                    return False
    return True


cdef inline bint is_plain_link(BroadcastLink link) except -1:
    return link is not None and is_plain_connection(link.connection) and not may_be_full(link)


cdef inline bint is_plain_member(BaseAddressing addressing, BaseMember member) except -1:
    """``link_of`` must not free the link of an earlier session, which could run a finalizer."""
    link = addressing.links.get(member.node)
    return is_plain_link(<BroadcastLink>link) and (member.link is None or member.link is link)


cdef inline bint is_plain_gate(Gate gate) noexcept:
    """A wait for its lock would give up the GIL."""
    return gate is not None and gate.table.lock.owner == NULL


# --- requests

cdef bint request_directly(RequestRoute route, PendingRequest request) except -1:
    """Return whether the request has started. Concurrent requests need the outbox, which batches them."""
    if route is None or len(route.open_requests) > 1 or not begin_direct_send(route.outbox.scheduler):
        return False
    cdef bint is_sent = False
    try:
        balancer = route.balancers.get(request.name)
        if is_plain_outbox(route.outbox) and is_plain_request(request) and is_plain_service(<Balancer>balancer):
            request.start(<Balancer>balancer)
            is_sent = True
    finally:
        end_direct_send(route.outbox.scheduler, is_sent)
    return is_sent


cdef bint is_plain_request(PendingRequest request) except -1:
    """Whether it is short, is not traced, and has time left."""
    if request.span is not None or tracer is not None:
        return False
    timeout_s = request.timeout_s
    if timeout_s is not None and not (type(timeout_s) in (float, int) and 0.001 <= timeout_s < SLEEP_S_MAX):
        return False
    cdef size_t size_bytes = ENVELOPE_BYTES_MAX
    for argument in request.arguments:
        size_bytes += ARGUMENT_HEAD_BYTES_MAX
        if type(argument) is bytes:
            size_bytes += len(<bytes>argument)
            continue
        for name in <tuple?>argument:
            if type(name) is not str:   # the encoder would run Python code for a subclass
                return False
            size_bytes += 4 * len(<str>name) + ARGUMENT_HEAD_BYTES_MAX
    return size_bytes <= DIRECT_BYTES_MAX


cdef bint is_plain_service(Balancer balancer) except -1:
    """Whether it has one instance, on another node that keeps up. Among several, the loop has to await a probe."""
    if balancer is None or not balancer.has_current_instances() or len(balancer.instances) != 1:
        return False
    cdef Scheduler scheduler = balancer.scheduler
    if balancer.in_line_count > 0 or scheduler.debug:
        return False
    if scheduler.last_connection is not None and scheduler.last_connection.status == CONNECTION_DOWN:
        return False                    # ``connection_for`` would free it, which could run a finalizer
    cdef Pid pid = (<InstanceLoad>balancer.instances[0]).pid
    cdef PeerConnection connection = scheduler.connections.get(pid.node)
    return is_plain_connection(connection) and connection.pressures is None and not connection.is_other_incarnation(pid)


# --- replies

def reply_directly(Call call not None, outcome):
    """In a thread of a service: return whether the reply is sent."""
    if type(outcome) is not bytes or len(outcome) + ENVELOPE_BYTES_MAX > DIRECT_BYTES_MAX:
        return False
    if not begin_direct_send(call.scheduler):
        return False
    cdef bint is_sent = False
    try:
        if is_plain_call_to_answer(call) and (call.stream is None or call.stream.has_short_rest()):
            call.reply_with(outcome)
            is_sent = True
    finally:
        end_direct_send(call.scheduler, is_sent)
    return is_sent


cdef inline bint is_plain_call_to_answer(Call call) except -1:
    """Whether it has come from another node, and its instance is neither stopping nor gone."""
    if not call.incoming or call.state != OPEN or call.callee is None or call.callee.exiting:
        return False
    return not call.callee.flags & HAS_STOPPER and is_plain_connection(call.connection)
