# Sending messages, calls and casts: into the mailbox of a local process, or over the connection to its node.
#
# A destination is a Pid, a name, (name, node), the Ref of an alias, or an object with a method ``whereis`` that returns
# one, such as a Via or a client handle. A message to a process that does not exist is dropped; a call to it raises.

cdef enum:
    FEW_OPEN_CALLS = 16


cdef inline bint is_pair(object dest) noexcept:
    return type(dest) is tuple and len(<tuple>dest) == 2


cdef inline bint is_resolved(object dest) noexcept:
    """Whether ``dest`` needs no call of ``whereis``."""
    return type(dest) is Pid or type(dest) is str or is_pair(dest)


cdef object resolve(object dest):
    """Return the Pid, name or (name, node) of a destination; None when its ``whereis`` finds nothing."""
    return dest if is_resolved(dest) else whereis_of(dest)()


cdef object whereis_of(object dest):
    whereis = getattr(dest, "whereis", None)
    if whereis is None:
        raise ConfigError(f"{dest!r} is not a destination: use a Pid, a name, (name, node) or a Via")
    return whereis


cdef inline object node_of(object dest):
    return (<Pid>dest).node if type(dest) is Pid else (<Ref>dest).node if type(dest) is Ref else dest[1]


cdef inline bint is_remote(Scheduler scheduler, object dest) except -1:
    """Whether a resolved destination is on another node."""
    if type(dest) is Pid:
        return not scheduler.is_local(<Pid>dest)
    return type(dest) is not str and dest[1] != scheduler.node


cdef inline Process find_local(Scheduler scheduler, object dest):
    """The process at a resolved destination of this node, or None. It may be exiting."""
    if type(dest) is Pid:
        return scheduler.find_any_pid(<Pid>dest)
    return scheduler.names.get(dest if type(dest) is str else dest[0])


cdef inline PyObject* find_neighbour(PyObject* scheduler, PyObject* dest) noexcept:
    """The process at a pid of this node, borrowed, if its mailbox takes messages as they are; NULL for all others.

    Most messages take this fast path, which takes half the time of the general one. Samples for backlogs.pxi do not.
    """
    cdef PyObject* found
    if (Py_TYPE(dest) != <PyTypeObject*>Pid or <PyObject*>(<Pid>dest).node != <PyObject*>(<Scheduler>scheduler).node
            or (<Pid>dest).incarnation != (<Scheduler>scheduler).incarnation or (<Scheduler>scheduler).copy_messages):
        return NULL
    found = table_find(&(<Scheduler>scheduler).table, (<Pid>dest).id)
    if found == NULL or (<Process>found).mailbox_rules:
        return NULL
    (<Scheduler>scheduler).until_sample -= 1
    return found if (<Scheduler>scheduler).until_sample > 0 else NULL


# --- messages

cdef inline int send_to(Scheduler scheduler, object dest, object message) except -1:
    """Send a message. Raises NotRegistered for an unknown local name; a message to a dead pid is dropped."""
    cdef PyObject* neighbour = find_neighbour(<PyObject*>scheduler, <PyObject*>dest)
    if neighbour != NULL:
        return deliver(<Process>neighbour, message)
    return send_anywhere(scheduler, dest, message)


cdef int send_anywhere(Scheduler scheduler, object dest, object message) except -1:
    if type(dest) is Ref:
        return send_to_ref(scheduler, <Ref>dest, message)
    if not is_resolved(dest):
        where = resolve(dest)
        if where is None:
            raise NotRegistered(dest)
        return send_to(scheduler, where, message)
    if is_remote(scheduler, dest):
        return send_remote(scheduler, dest, message)
    return send_local(scheduler, dest, message)


cdef int send_local(Scheduler scheduler, object dest, object message) except -1:
    """Send a message to a resolved destination of this node."""
    cdef Process process = find_local(scheduler, dest)
    if process is not None:
        return deliver_pressed(process, copy_for(process, message))
    if scheduler.copy_messages:
        copy_message(message)                       # raises as it would for a live process
    if type(dest) is str:
        raise NotRegistered(dest)
    return 0


cdef inline object copy_for(Process process, object message):
    if process.scheduler.copy_messages:
        return copy_message(message)
    return copy_for_durable(message) if process.mailbox_rules & TAKES_COPIES else message


cdef int send_to_ref(Scheduler scheduler, Ref ref, object message) except -1:
    cdef Process process
    if ref.node != scheduler.node:
        return send_remote(scheduler, ref, message)
    if scheduler.copy_messages:
        message = copy_message(message)
    process = find_receiver_of(scheduler, ref)
    if process is None or not is_sample_due(process):
        return send_to_alias(scheduler, ref, message)
    check_room(process, message)
    send_to_alias(scheduler, ref, message)
    return press_sender(process, message)


cdef int send_accepted(Scheduler scheduler, object dest, object message) except -1:
    """Send without back pressure."""
    cdef bint outer = scheduler.is_sending_accepted
    scheduler.is_sending_accepted = True
    try:
        return send_to(scheduler, dest, message)
    finally:
        scheduler.is_sending_accepted = outer


cdef int send_or_drop(Scheduler scheduler, object dest, object message) except -1:
    try:
        send_accepted(scheduler, dest, message)
    except NotRegistered:
        drop_unregistered(scheduler, dest)
    except (LinkBusy, MailboxFull):                 # reported where they were raised
        scheduler.dropped_messages += 1
    return 0


cdef int drop_unregistered(Scheduler scheduler, object dest) except -1:
    """Count a message to a name that no process has. The names of registries are many, so they are one subject."""
    name = dest[0] if type(dest) is tuple else dest
    scheduler.dropped_messages += 1
    scheduler.call_hook("on_overload", ("no_receiver", name if type(name) is str else "a name in a registry", 1))
    return 0


cdef int send_remote(Scheduler scheduler, object dest, object message) except -1:
    cdef PeerConnection connection
    if type(message) is Cast:                       # a received cast that is forwarded
        return cast_remote(scheduler, dest, (<Cast>message).request, (<Cast>message).method, (<Cast>message).keywords,
                           None)
    connection = connection_for(scheduler, dest)
    if connection is None:
        return drop_unreachable(scheduler, dest, message)
    if connection.pressures is not None:
        press_remote(connection, dest, message)
    limit_burst(connection)
    return connection.send_message(dest, message)


cdef int drop_unreachable(Scheduler scheduler, object dest, object message) except -1:
    """Drop a message for a node that cannot be reached. Raises if the message or the node's name is invalid."""
    scheduler.hooks.why_unreachable(node_of(dest))
    encode(message)
    scheduler.dropped_messages += 1
    scheduler.call_hook("on_overload", ("node_unreachable", str(node_of(dest)), 1))
    return 0


cdef PeerConnection connection_for(Scheduler scheduler, object dest):
    """The connection to the node of ``dest``, opened on first use; None when the node cannot be reached."""
    cdef PeerConnection connection
    node = node_of(dest)
    if node is scheduler.last_remote_node and scheduler.last_connection.status != CONNECTION_DOWN:
        return scheduler.last_connection
    connection = scheduler.connections.get(node)
    if connection is None:
        connection = scheduler.hooks.connect(node)
        if connection is None or connection.status == CONNECTION_DOWN:
            return None
    if node != scheduler.node:
        scheduler.last_remote_node, scheduler.last_connection = node, connection
    return connection


cdef object copy_message(object message):
    """Return the message as another node would receive it. Raises the same errors as sending it there."""
    if type(message) is PendingCopy or isinstance(without_topic(message), LocalMessage):
        return message
    if type(message) is not Cast:
        return decode(encode(message))
    request = copy_message((<Cast>message).request)
    return new_cast(request, (<Cast>message).method, decode(encode((<Cast>message).keywords)))


# --- calls

cdef inline Call call_to(Scheduler scheduler, object dest, object request, object timeout_s, str method, dict keywords,
                         uint32_t number):
    """Send a request to ``dest``; await the returned Call for the reply. Raises CallingSelf, NoProcessError."""
    return call_at(scheduler, dest, dest, request, timeout_s, method, keywords, number)


cdef Call call_at(Scheduler scheduler, object server, object dest, object request, object timeout_s, str method,
                  dict keywords, uint32_t number):
    """As ``call_to`` for a ``server`` that is known to be at ``dest``."""
    return begin_call(scheduler, new_call(scheduler), server, dest, request, timeout_s, method, keywords, number)


cdef inline Call begin_call(Scheduler scheduler, Call call, object server, object dest, object request,
                            object timeout_s, str method, dict keywords, uint32_t number):
    cdef PyObject* neighbour = NULL
    call.request = request
    call.method = method
    call.keywords = keywords
    call.server = server
    call.timeout_s = seconds_of(timeout_s)
    begin_counting(call, number)
    if tracer is None:
        neighbour = find_neighbour(<PyObject*>scheduler, <PyObject*>dest)
    if neighbour != NULL:
        call_local(<Process>neighbour, call)
    else:
        call_anywhere(scheduler, dest, call, number)
    if call.state == OPEN and call.timeout_s >= 0:
        arm_timeout(call)
    call.unawaited = 1
    if scheduler.debug:
        frame = sys._getframe()                     # of the caller: this function has none
        ensure_origin(call).place = (frame.f_code.co_filename, frame.f_lineno)
    return call


cdef int call_anywhere(Scheduler scheduler, object dest, Call call, uint32_t number) except -1:
    cdef object problem = None
    cdef Process process
    cdef bint is_due
    if not is_resolved(dest):
        dest, problem = whereis_or_error(dest)
    if dest is None:
        return not_sent(call, problem or NoProcessError(call.server))
    if is_remote(scheduler, dest):
        return call_remote(scheduler, dest, call) if tracer is None else trace_call(scheduler, dest, call, number)
    process = find_local(scheduler, dest)
    is_due = process is not None and is_sample_due(process)
    if is_due and (problem := refusal_of(process, call)) is not None:
        return refuse_unsent(call, problem)
    if tracer is None:
        call_local(process, call)
    else:
        trace_call(scheduler, dest, call, number)
    return press_sender(process, call) if is_due and call.state == OPEN else 0


cdef tuple whereis_or_error(object dest):
    """Return where a Via points to, or None and the error of its registry, which does not run yet."""
    whereis = whereis_of(dest)
    try:
        return whereis(), None
    except UsageError as error:
        return None, error


cdef int not_sent(Call call, object error) except -1:
    """Raise ``error``. Of many in one turn, each 256th is raised by ``await`` instead, after the loop has turned.

    Otherwise a caller that retries in a loop until a server exists would keep it from starting.
    """
    cdef Scheduler scheduler = call.scheduler
    if scheduler.unsent_turn != scheduler.turns:
        scheduler.unsent_turn = scheduler.turns
        scheduler.unsent_count = 0
    scheduler.unsent_count += 1
    if scheduler.unsent_count == scheduler.receives_max:
        scheduler.unsent_count = 0
        scheduler.loop.call_soon(call.fail, error, context=scheduler.context)
        return 0
    call.counts.outcomes[outcome_of_error(error)] += 1
    raise error


cdef inline int call_local(Process process, Call call) except -1:
    if process is None or process.exiting:
        return not_sent(call, NoProcessError(call.server))
    if process is running_process() and not is_receipted(call):
        return not_sent(call, CallingSelf(call.server))
    if begins_with(call.method, "@"):
        as_written(call)
    if process.scheduler.copy_messages:
        call.request = copy_message(call.request)
        call.keywords = copy_message(call.keywords)
    elif process.mailbox_rules & TAKES_COPIES and not is_system_call(call):
        call.request = copy_request(call.method, call.request)
        if call.keywords is not None:
            call.keywords = copy_keywords(call.keywords)
    return deliver_call(process, call)


cdef int as_written(Call call) except -1:
    """Give a *direct* call of a Bus the name of its method, before the server's code or an observer can see the call.

    See otp/server/handler_calls.py.
    """
    name = written_names.get(call.method)
    if name is None:
        if not call.method.startswith(DIRECT_PREFIX):
            return 0
        name = call.method[len(DIRECT_PREFIX):]
        if not call.incoming:                       # another node may send any number of names
            written_names[call.method] = name
    call.method = <str>name
    call._was_direct = 1
    return 0


cdef int call_remote(Scheduler scheduler, object dest, Call call) except -1:
    cdef PeerConnection connection = connection_for(scheduler, dest)
    if connection is None:
        return not_sent(call, NoConnectionError(node_of(dest), scheduler.hooks.why_unreachable(node_of(dest))))
    if connection.pressures is not None and (problem := admit_remote(connection, dest, call)) is not None:
        return refuse_unsent(call, problem)
    call.server = dest                              # resolved: a pid of an earlier incarnation fails the call
    if scheduler.busy_poll is not None:
        scheduler.busy_poll.chained_count += scheduler.busy_poll.has_reply
    connection.send_call(dest, call)
    if call.timeout_s < 0 and connection.calls.used > FEW_OPEN_CALLS:
        release_request(call)                       # the peer has it, for however long the call waits
    return 0


# --- casts

cdef inline int cast_to(Scheduler scheduler, object dest, object request, str method, dict keywords) except -1:
    """Send a request without a reply. A destination that does not exist is no error. Raises LinkBusy."""
    cdef PyObject* neighbour = NULL if tracer is not None else find_neighbour(<PyObject*>scheduler, <PyObject*>dest)
    if neighbour != NULL:
        return deliver(<Process>neighbour, new_cast(request, method, keywords))
    return cast_anywhere(scheduler, dest, request, method, keywords)


cdef int cast_anywhere(Scheduler scheduler, object dest, object request, str method, dict keywords) except -1:
    named, dest = dest, resolve(dest)
    if dest is None:
        return drop_unregistered(scheduler, named)
    if tracer is not None:
        return trace_cast(scheduler, dest, request, method, keywords)
    if is_remote(scheduler, dest):
        return cast_remote(scheduler, dest, request, method, keywords, None)
    return cast_local(scheduler, dest, new_cast(request, method, keywords))


cdef inline int cast_local(Scheduler scheduler, object dest, Cast cast) except -1:
    try:
        return send_local(scheduler, dest, cast)
    except NotRegistered:
        drop_unregistered(scheduler, dest)
    except errors.MailboxOverloaded:
        raise
    except MailboxFull:                             # reported by make_room
        scheduler.dropped_messages += 1
    return 0


cdef int cast_remote(Scheduler scheduler, object dest, object request, str method, dict keywords,
                     dict carrier) except -1:
    cdef PeerConnection connection = connection_for(scheduler, dest)
    if connection is None:
        return drop_unreachable(scheduler, dest, (method, request, keywords))
    if connection.pressures is not None:
        press_remote(connection, dest, (request, keywords))
    limit_burst(connection)
    return connection.send_cast(dest, request, method, keywords, carrier)


# --- sending for another process

def with_this_sender(send):
    """Return a function that calls ``send`` later, in whichever process, as if this one sent: in order with its own."""
    return partial(send_as, running_process() if is_in_process() else None, send)


def send_as(Process sender, send, *arguments):
    cdef Process outer = running_process()
    set_running(None if sender is None or sender.exited else sender)
    try:
        return send(*arguments)
    finally:
        set_running(outer)
