# A server class as the core sees it: its handlers, and the actions that a handler may return.

cdef object NOTHING = object()      # stands for "not given" where None is a valid value
cdef object NORMAL = Normal()
cdef object REFUSAL = Refusal


cdef class ServerAction:
    """Base of what a handler returns to do more than reply with a value."""
    cdef readonly object timeout_s

    def __repr__(self):
        make, arguments = self.__reduce__()
        keywords = make.keywords if isinstance(make, partial) else {}
        given = [*map(repr, arguments), *(f"{name}={value!r}" for name, value in keywords.items() if value is not None)]
        return f"{type(self).__name__}({', '.join(given)})"


cdef inline bint is_action_class(object value) except -1:
    """Whether a handler has returned ``Stop`` where it meant ``Stop()``."""
    return type(value) is type and issubclass(value, ServerAction)


cdef object checked_timeout(object timeout_s):
    seconds_of(timeout_s)
    return timeout_s


@cython.final
cdef class Reply(ServerAction):
    """A result of a call's handler that sends a reply, and can set an idle timeout.

    Args:
        value: The reply.
        timeout_s: If no message arrives within this many seconds, the server's ``handle_info`` receives ``TIMEOUT``. By
            default there is no idle timeout.
    """
    __match_args__ = ("value", "timeout_s")
    cdef readonly object value

    def __init__(self, value, *, timeout_s=None):
        self.value = value
        self.timeout_s = checked_timeout(timeout_s)

    def __reduce__(self):
        return partial(Reply, timeout_s=self.timeout_s), (self.value,)


@cython.final
cdef class NoReply(ServerAction):
    """A result of a server's handler that sends no reply now. Answer the call later with ``zc.reply(caller, value)``.

    Args:
        timeout_s: If no message arrives within this many seconds, the server's ``handle_info`` receives ``TIMEOUT``. By
            default there is no idle timeout.
    """
    __match_args__ = ("timeout_s",)

    def __init__(self, *, timeout_s=None):
        self.timeout_s = checked_timeout(timeout_s)

    def __reduce__(self):
        return partial(NoReply, timeout_s=self.timeout_s), ()


@cython.final
cdef class Stop(ServerAction):
    """A result of a server's ``init`` or handler that stops the server.

    Args:
        reason: The exit reason, which ``terminate`` receives. Defaults to ``Normal()``.
        reply: The reply to the current call, which is sent after ``terminate`` has run. By default none is sent.
    """
    __match_args__ = ("reason",)
    cdef readonly object reason
    cdef readonly object reply

    def __init__(self, reason=NORMAL, *, reply=NOTHING):
        self.reason = check_reason(reason)
        self.reply = reply

    @property
    def has_reply(self):
        return self.reply is not NOTHING

    def __reduce__(self):
        return partial(Stop, reply=self.reply) if self.has_reply else Stop, (self.reason,)


@cython.final
cdef class Continue(ServerAction):
    """A result of a server's ``init`` or handler that makes the server run ``handle_continue`` before it handles the
    next message.

    Args:
        value: The argument for ``handle_continue``.
        reply: The reply to the current call, which is sent first. By default none is sent.
    """
    __match_args__ = ("value",)
    cdef readonly object value
    cdef readonly object reply

    def __init__(self, value, *, reply=NOTHING):
        self.value = value
        self.reply = reply

    @property
    def has_reply(self):
        return self.reply is not NOTHING

    def __reduce__(self):
        return partial(Continue, reply=self.reply) if self.has_reply else Continue, (self.value,)


@cython.final
cdef class Ignore(ServerAction):
    """A result of a server's ``init`` that abandons the start. A supervisor does not treat this as a failure."""

    def __reduce__(self):
        return Ignore, ()


@cython.final
cdef class Behaviour:
    """The handlers of one server class; made once per class by the layer above.

    ``calls`` and ``casts`` map the names of typed methods to functions. The process itself steps three coroutine
    functions, which are the slow paths: ``on_action(server, message, action)`` when a handler returned a ServerAction,
    ``on_parent_exit(server, reason)``, and ``on_exception(server, message, error)`` when a handler raised. An
    ``isolated`` server has context variables of its own. ``bound`` and ``policy`` are those of its mailbox.
    ``on_exit`` and the names of ``read_only`` calls are for servers whose state is saved: held_replies.pxi.
    ``on_stop(server, reason, was_interrupted)`` and ``may_finish(pid, reason, is_linked)`` are for servers that
    override ``terminate``, see process_exit.pxi.
    """
    cdef readonly str name
    cdef dict calls
    cdef dict casts
    cdef object handle_call
    cdef object handle_cast
    cdef object handle_info
    cdef object on_action
    cdef object on_parent_exit
    cdef object on_exception
    cdef object on_exit
    cdef object on_stop
    cdef object may_finish
    cdef frozenset read_only
    cdef bint is_durable
    cdef bint isolated
    cdef object bound
    cdef str policy

    def __init__(self, str name, dict calls, dict casts, *, handle_call, handle_cast, handle_info,
                 on_action, on_parent_exit, on_exception, on_exit=None, bint isolated=False, bound=None,
                 str policy not None="drop_new", read_only=(), on_stop=None, may_finish=None):
        self.name = name
        self.calls = calls
        self.casts = casts
        self.handle_call = handle_call
        self.handle_cast = handle_cast
        self.handle_info = handle_info
        self.on_action = on_action
        self.on_parent_exit = on_parent_exit
        self.on_exception = on_exception
        self.on_exit = on_exit
        self.on_stop = on_stop
        self.may_finish = may_finish
        self.read_only = frozenset(read_only)
        self.is_durable = on_exit is not None
        self.isolated = isolated
        self.bound = bound
        self.policy = policy
