# Errors of calls between nodes: sent as a code and its details, so that the caller gets the exception that a local
# server would raise. Values that cannot be sent are replaced by their text.

cdef uint64_t REASON_BYTES_MAX = constants.MESSAGE_BYTES_MAX // 2   # the rest is for the other fields of the envelope
cdef Py_ssize_t REASON_TEXT_MAX = 10_000


cpdef tuple failure_code(object error, bint is_refusal=False):
    """Return the code and the details of the exception of a failed call.

    Args:
        is_refusal: the server passes the error on, so it is about another process.
    """
    if type(error) is ServerExited and not is_refusal:
        return "exited", error.reason
    if type(error) is NoProcessError and not is_refusal:
        return "noproc", None
    if isinstance(error, ClusterError) and getattr(errors, type(error).__name__, None) is type(error):
        fields = tuple([portable(field) for field in error.args])
        if len(encode(fields)) <= REASON_BYTES_MAX:
            return "error", (type(error).__name__, fields)
    return "refused", (type(error).__name__, text_of(str, error))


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
        return CallRefused(server, kind, text)
    if code == "error" and type(detail) is tuple:
        name, fields = detail
        cls = getattr(errors, name, None)
        try:
            if issubclass(cls, ClusterError):
                return cls(*fields)
        except TypeError:
            pass
        return CallRefused(server, name, ", ".join([text_of(str, field) for field in fields]))
    return InternalError(f"unknown failure {code!r} from {server!r}")
