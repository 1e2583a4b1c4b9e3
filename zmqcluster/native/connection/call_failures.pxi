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
