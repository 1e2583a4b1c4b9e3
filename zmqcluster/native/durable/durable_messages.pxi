# Messages to durable servers: copies of their arguments, and casts with a receipt.
#
# A durable server of this node gets a copy of a message, as one of another node does. Else two servers could have one
# list in their states, and a change of one would be saved by the other.
#
# A cast with a receipt travels as a call of the method "@cast". Its handler sees a plain Cast. The reply is None, and
# is sent after the commit, so the sender knows which casts to retry when the server exits.

cdef str RECEIPTED = "@cast"


cdef inline bint is_scalar(object value) noexcept:
    return (value is None or type(value) is int or type(value) is str or type(value) is bool or type(value) is float
            or type(value) is bytes)


cpdef object copy_value(object value, bint may_be_partial=False):
    """Return a copy of ``value``; the value itself if it cannot change, or cannot be encoded, as a callback.

    Args:
        may_be_partial: the copy may lack an attribute that cannot be encoded, as it would on another node.
    """
    if is_scalar(value) or type(value) in (Pid, Call, Exit, Down) or isinstance(value, LocalMessage):
        return value
    try:
        encoded = encode(value)
        return decode(encoded) if may_be_partial or not is_partial(encoded) else value
    except ClusterError:
        return value


cpdef tuple copy_arguments(tuple arguments):
    for each in arguments:
        if not is_scalar(each):
            return tuple([copy_value(each) for each in arguments])
    return arguments


cpdef dict copy_keywords(dict keywords):
    return {name: copy_value(each) for name, each in keywords.items()} if keywords else None


cdef object copy_request(str method, object request):
    return copy_value(request) if method is None or type(request) is not tuple else copy_arguments(request)


cdef object copy_for_durable(object message):
    cdef Cast cast
    if type(message) is PendingCopy:
        return message
    if type(message) is not Cast:
        return copy_value(message)
    cast = message
    return new_cast(copy_request(cast.method, cast.request), cast.method, copy_keywords(cast.keywords))


def is_in_durable():
    """Whether the running process is a durable server."""
    return is_in_process() and is_durable(running_process())


def running_state():
    """Return the state of the running process if that is a durable server, otherwise None."""
    cdef Process running = running_process()
    return state_of(running.server) if is_in_process() and is_durable(running) else None


def cast_with_receipt(dest not None, str method not None, tuple arguments, dict keywords):
    """Cast to a durable server. Return a Call, whose reply comes when the cast is handled and its change committed.

    It pauses its sender as a cast does. Raises as ``call``, and LinkBusy; always at once if it is not sent, so that no
    later cast overtakes it: see ``not_sent``.
    """
    cdef Scheduler scheduler = require_scheduler("a cast")
    cdef Call call
    unsent_count, scheduler.unsent_count = scheduler.unsent_count, 0
    try:
        call = call_to(scheduler, dest, (method, *arguments), None, RECEIPTED, keywords, OTHER_CALL)
    finally:
        scheduler.unsent_count = unsent_count
    if call.connection is not None:
        throttle(call.connection)
    return call


cdef inline bint is_receipted(Call call) except -1:
    return begins_with(call.method, "@") and call.method == RECEIPTED and type(call.request) is tuple \
        and len(<tuple>call.request) > 0 and type((<tuple>call.request)[0]) is str


cdef object take_durable(Process process, object message):
    """Return what the handler gets; NOTHING if the call is refused.

    A receipt stays open until the handler has returned, so it fails if the server ends.
    """
    cdef CommitTracker state = state_of(process.server)
    if type(message) is Cast:
        state.has_served = 1
    elif type(message) is Call:
        state.has_served = 1
        (<Call>message).changes_before = state.change_number
        if is_receipted(<Call>message):
            add_open_call(process, <Call>message)
            state.receipt = message
            return cast_in(<Call>message)
        if (state.writer.is_late or state.writer.backlogs) and refuse_if_full(process, state, <Call>message):
            return NOTHING
        if may_roll_back(process, state, <Call>message) and (
                not state.is_exclusive or has_shared_parts(process, state)):
            try:
                prepare_rollback(process, state)
            except Exception as error:          # a task has left a state that cannot be saved
                handle_exception(process, message, error)
                return NOTHING
    return message


cdef Cast cast_in(Call call):
    return new_cast((<tuple>call.request)[1:], (<tuple>call.request)[0], call.keywords)


cdef int send_receipt(CommitTracker state) except -1:
    """The cast is handled, and its change is settled."""
    cdef Call call = state.receipt
    state.receipt = None
    if call.state != OPEN:
        return 0
    remove_open_call(call.callee, call)
    call.is_held = state.hold(call, None)
    return 0 if call.is_held else call.reply_with(None)
