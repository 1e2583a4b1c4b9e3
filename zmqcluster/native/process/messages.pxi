# The messages that the package itself puts into mailboxes.

@cython.final
cdef class Exit:
    """The message that a process which traps exits receives in place of an exit signal.

    Attributes:
        pid: The linked process that has exited, or the process that called ``exit``.
        reason: The exit reason.
    """
    __match_args__ = ("pid", "reason")
    cdef readonly object pid
    cdef readonly object reason

    def __init__(self, pid, reason):
        self.pid = pid
        self.reason = reason

    def __eq__(self, other):
        return type(other) is Exit and self.pid == other.pid and self.reason == other.reason

    def __repr__(self):
        return f"Exit({self.pid!r}, {self.reason!r})"

    def __reduce__(self):
        return Exit, (self.pid, self.reason)


@cython.final
cdef class Down:
    """The message that a monitor sends when the monitored process has exited.

    Attributes:
        ref: The ref that ``monitor`` returned.
        object: What was monitored: a pid, or ``(name, node)``.
        reason: The exit reason.
    """
    __match_args__ = ("ref", "object", "reason")
    cdef readonly object ref
    cdef readonly object object
    cdef readonly object reason

    def __init__(self, ref, object, reason):
        self.ref = ref
        self.object = object
        self.reason = reason

    def __eq__(self, other):
        return (type(other) is Down and self.ref == other.ref and self.object == other.object
                and self.reason == other.reason)

    def __repr__(self):
        return f"Down({self.ref!r}, {self.object!r}, {self.reason!r})"

    def __reduce__(self):
        return Down, (self.ref, self.object, self.reason)


cdef class LocalMessage:
    """Base of messages that cannot leave their node, for example because they hold a function. Never copied."""


cdef class UndroppableMessage(LocalMessage):
    """Base of local messages that a full mailbox accepts too: if one were dropped, a process would wait forever."""


cdef inline object without_topic(object message):
    """Return the ``Lagged`` of ``(pattern, Lagged)``, which counts as that message. Return any other as it is."""
    if type(message) is tuple and len(<tuple>message) == 2 and isinstance((<tuple>message)[1], UndroppableMessage):
        return (<tuple>message)[1]
    return message


@cython.no_gc               # the mailbox that holds it shows its contents, see visit_message
cdef class Cast:
    """A request without a reply. ``method`` names a @cast method, or is None for handle_cast."""
    __match_args__ = ("request",)
    cdef readonly str method
    cdef readonly object request
    cdef readonly dict keywords

    def __repr__(self):
        return f"Cast({brief_call(self.method, self.request, self.keywords)})"


cpdef object check_reason(object reason):
    """Return ``reason``. Raises ConfigError for a class: the class ``Kill`` could be trapped, ``Kill()`` cannot."""
    if type(reason) is type and issubclass(reason, ExitReason):
        raise ConfigError(f"an exit reason is a value: write {reason.__name__}(), not {reason.__name__}")
    return reason


@cython.final
cdef class TimeoutMessage:
    """Passed to handle_info when no message came within the ``timeout_s`` that a handler returned."""

    def __repr__(self):
        return "TIMEOUT"


TIMEOUT = TimeoutMessage()
