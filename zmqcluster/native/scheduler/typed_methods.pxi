# Typed methods of servers: the descriptors that @call and @cast create, and the bound methods of a client handle. They
# are in the core because a Python frame here would cost more than the request itself. Their types are in _core.pyi; for
# examples see otp/gen_server.py.

from zmqcluster.native.declared_errors import declare, refusing

HANDLER_PREFIX = "@handle "         # of the hidden calls in otp/server/handler_calls.py
DIRECT_PREFIX = HANDLER_PREFIX + "directly "

cdef dict written_names = {}        # the name of a method, by that of its direct call: see as_written

cdef object send_keyed_call = None


def route_keyed_calls(function):
    """Let a ``BoundCall`` with an idempotency key return ``function(call, arguments, keywords)``, for jobs."""
    global send_keyed_call
    send_keyed_call = function


@cython.final
@cython.freelist(1024)             # a call to a worker holds one until its reply
cdef class BoundCall:
    """A call method of one server. Call it, or use ``within`` for another timeout."""
    # The mark of a coroutine function, so that a web framework awaits it, and does not call it in a thread.
    _is_coroutine_marker = inspect.markcoroutinefunction(lambda: None)._is_coroutine_marker
    cdef readonly object dest
    cdef readonly str name
    cdef readonly object timeout_s
    cdef uint32_t number
    cdef readonly bint read_only
    cdef readonly str once_key      # the idempotency key, or None
    cdef readonly object server_class   # of the handle; None after ``CallMethod.bind``

    @classmethod
    def __class_getitem__(cls, types):
        return GenericAlias(cls, types)

    def __call__(self, *arguments, **keywords):
        """Send the request; await the reply. Raises ServerExited, NoProcessError, NoConnectionError, CallTimeout."""
        if self.once_key is not None and send_keyed_call is not None:
            return send_keyed_call(self, arguments, keywords)
        return self.send(arguments, keywords if keywords else None)

    def _send(self, tuple arguments not None, dict keywords):
        """As ``__call__``, without the function of ``route_keyed_calls``."""
        return self.send(arguments, keywords if keywords else None)

    cdef inline Call send(self, tuple arguments, dict keywords):
        return self.send_within(arguments, keywords, self.timeout_s)

    cdef inline Call send_within(self, tuple arguments, dict keywords, object timeout_s):
        name = self.name
        if self.once_key is not None:
            name, arguments = "@once", (name, self.once_key, *arguments)
        return call_to(require_scheduler("a call"), self.dest, arguments, timeout_s, name, keywords, self.number)

    def within(self, timeout_s):
        """Return the same method with another timeout in seconds; None waits forever."""
        return self._with(self.dest, self.name, timeout_s, self.once_key)

    def once(self, str key not None):
        """Return the same method with an idempotency key: a durable server runs it once, and stores the reply.

        A caller that got no reply can safely retry with the same ``key``. A server stores such replies for a day.
        A call with a used key and other arguments does not run, and raises ``KeyReused``.
        """
        return self._with(self.dest, self.name, self.timeout_s, key)

    cpdef BoundCall _with(self, dest, str name, timeout_s, str once_key):
        cdef BoundCall bound = bound_call(dest, name, timeout_s, self.number, self.read_only, once_key)
        bound.server_class = self.server_class
        return bound

    def _send_for_bus(self, tuple arguments not None, dict keywords=None):
        """Send a call for a handler of a Bus, which needs to know whether a call that fails may have started.

        The call fails with NoProcessError if a server of this node exits before it takes the call. While the server's
        node is not connected, nothing is sent: such a call would fail later, with an error that leaves this open.
        """
        return self.send_for_bus_within(arguments, keywords, self.timeout_s)

    def _send_directly(self, tuple arguments not None):
        """As ``_send_for_bus``, for a direct call to a server of this node. Its name then needs no prefix."""
        cdef Call call = self.send_for_bus_within(arguments, None, self.timeout_s)
        call._was_direct = 1
        return call

    cdef Call send_for_bus_within(self, tuple arguments, dict keywords, object timeout_s):
        cdef Scheduler scheduler = require_scheduler("a call")
        cdef PeerConnection connection
        dest = self.dest if is_resolved(self.dest) else whereis_or_error(self.dest)[0]
        if dest is not None and is_remote(scheduler, dest):
            connection = connection_for(scheduler, dest)    # which begins to connect
            if connection is not None and connection.status != UP:
                raise NoConnectionError(node_of(dest), "it is not connected yet")
        cdef Call call = self.send_within(arguments, keywords, timeout_s)
        call.is_of_bus = 1
        return call

    @property
    def on_commit(self):
        raise only_of_workers(self.dest, self.name, "on_commit")

    @property
    def enqueue(self):
        raise only_of_workers(self.dest, self.name, "enqueue")


@cython.final
@cython.freelist(64)
cdef class BoundCast:
    """A cast method of one server."""
    cdef readonly object dest
    cdef readonly str name
    cdef readonly object server_class

    def __call__(self, *arguments, **keywords):
        """Send the request. There is no reply and no error, even if the server does not exist."""
        self.send(arguments, keywords if keywords else None)

    cdef inline int send(self, tuple arguments, dict keywords) except -1:
        if has_send_relay() and relay_send(self, *arguments, **(keywords or {})):
            return 0
        return cast_to(require_scheduler("a cast"), self.dest, arguments, self.name, keywords)

    @property
    def on_commit(self):
        raise only_of_workers(self.dest, self.name, "on_commit")

    @property
    def enqueue(self):
        raise only_of_workers(self.dest, self.name, "enqueue")


cdef object only_of_workers(object dest, str method, str attribute):
    if isinstance(dest, ADDRESSED):
        dest.dest                   # for a method of ``self``, this raises the error with the better advice
    return AttributeError(f"{method}.{attribute} needs a worker, which has an inbox and is started for its messages, "
                          f"and this is a plain server: write zc.Workers(TheClass)[key].{method}.{attribute}(...)")


cdef inline BoundCall bound_call(object dest, str name, object timeout_s, uint32_t number, bint read_only,
                                 str once_key):
    cdef BoundCall bound = BoundCall.__new__(BoundCall)
    bound.dest = dest
    bound.name = name
    bound.timeout_s = timeout_s
    bound.number = number
    bound.read_only = read_only
    bound.once_key = once_key
    return bound


cdef inline BoundCast bound_cast(object dest, str name):
    cdef BoundCast bound = BoundCast.__new__(BoundCast)
    bound.dest = dest
    bound.name = name
    return bound


class Addressed:
    """Base of servers. ``_dest`` is the destination of a client handle; the state of a server has none."""
    __slots__ = ("_dest", "_saved")  # the CommitTracker of a durable server
    _sheds_load = True              # its calls may expire, or be refused: see load_shedding.pxi


cdef object ADDRESSED = Addressed
cdef Py_ssize_t DEST_OFFSET = offset_of_slot(Addressed, "_dest"), SAVED_OFFSET = offset_of_slot(Addressed, "_saved")


cdef inline PyObject* slot_of_server(object server, Py_ssize_t offset) noexcept:
    """A slot of an Addressed, borrowed, or NULL. The look-up of an attribute takes many times as long."""
    return zc_slot_at(server, offset) if PyObject_TypeCheck(server, <PyTypeObject*>ADDRESSED) else NULL


def new_handle(type cls not None, dest):
    """Return an instance of ``cls``, a subclass of Addressed, as the handle of ``dest``. No ``__init__`` runs."""
    if not PyType_IsSubtype(cls, <type>ADDRESSED):
        raise TypeError(f"{cls.__name__} is no server")
    handle = PyType_GenericAlloc(<PyTypeObject*>cls, 0)
    zc_set_slot(handle, DEST_OFFSET, dest)
    return handle


cdef bint has_own_dest(object server) except -1:
    """Whether a subclass has replaced the property ``dest`` by one that works without a handle."""
    try:
        return isinstance(getattr(type(server), "dest", None), property) and server.dest is not None
    except UsageError:
        return False


cdef inline object dest_of(object handle):
    """The destination of a client handle. The state of a server has none, and stands for itself.

    A Bus therefore accepts ``self.method``. A call of that method fails, and the error of ``dest`` says why.
    """
    cdef PyObject* found = slot_of_server(handle, DEST_OFFSET)
    if found != NULL:
        return <object>found
    return handle if isinstance(handle, ADDRESSED) and not has_own_dest(handle) else handle.dest


@cython.final
cdef class CallMethod:
    """The descriptor that ``@call`` creates; ``function`` is the decorated function."""
    cdef readonly object function
    cdef readonly object handler    # what the server calls: ``function``, whose declared errors become refusals
    cdef readonly str name
    cdef readonly tuple raises
    cdef readonly bint read_only
    cdef uint32_t number            # see counts.pxi

    @classmethod
    def __class_getitem__(cls, types):
        return GenericAlias(cls, types)

    def __init__(self, function, *, bint read_only=False, raises=()):
        self.function = decorated("call", function)
        self.raises = declare(raises)
        self.handler = refusing(function, self.raises) if self.raises else function
        self.name = function.__name__
        self.read_only = read_only
        self.number = number_of_method(function)

    @property
    def __wrapped__(self):
        return self.function

    def __get__(self, handle, owner):
        if handle is None:
            return self
        cdef BoundCall bound = bound_call(
            dest_of(handle), self.name, DEFAULT_TIMEOUT, self.number, self.read_only, None)
        bound.server_class = type(handle)
        return bound

    def bind(self, dest):
        """Return the method of the server at ``dest``, as its handle would."""
        return bound_call(dest, self.name, DEFAULT_TIMEOUT_S, self.number, self.read_only, None)

    def __call__(self, *arguments, **keywords):
        raise_without_handle(self.function)


@cython.final
cdef class CastMethod:
    """The descriptor that ``@cast`` creates; ``function`` is the decorated function."""
    cdef readonly object function
    cdef readonly str name

    @classmethod
    def __class_getitem__(cls, types):
        return GenericAlias(cls, types)

    def __init__(self, function):
        self.function = function
        self.name = function.__name__

    @property
    def __wrapped__(self):
        return self.function

    def __get__(self, handle, owner):
        if handle is None:
            return self
        cdef BoundCast bound = bound_cast(dest_of(handle), self.name)
        bound.server_class = type(handle)
        return bound

    def bind(self, dest):
        """Return the method of the server at ``dest``, as its handle would."""
        return bound_cast(dest, self.name)

    def __call__(self, *arguments, **keywords):
        raise_without_handle(self.function)


cdef int raise_without_handle(object function) except -1:
    raise UsageError(f"{function.__qualname__} needs a server: call it on what start(...) or at(...) returns")


DEFAULT_TIMEOUT_S = 5.0         # Source: gen_server:call/2


# ``...`` means that there is no request: inspect.signature shows only defaults that can be written as a literal.
def call(dest=..., request=..., timeout_s=DEFAULT_TIMEOUT_S, *, read_only=False, raises=()):
    """Decorate a server's method as a request that returns a reply, or send a request to a server's ``handle_call``.

    With ``@zc.call``, callers write ``await server.method(...)``. ``server.method.within(10)(...)`` sets the timeout,
    and ``server.method.once(key)(...)`` adds an idempotency key for a durable server. As a function, it is used as
    ``await zc.call(dest, request)``. Both forms raise the errors below.

    Example::

        class Account(zc.GenServer):
            balance = 0

            @zc.call(raises=ValueError)
            def withdraw(self, amount: int) -> int:
                if amount > self.balance:
                    raise ValueError("insufficient funds")
                self.balance -= amount
                return self.balance

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        request: The value that the server's ``handle_call`` receives.
        timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit. A later reply is
            ignored.
        read_only: For the decorator: True declares that the method changes nothing, so ``Workers`` may retry it.
            Defaults to False.
        raises: For the decorator: the exception class, or tuple of classes, with which the method refuses a call. The
            caller gets such an exception, and the server keeps running. Any other exception crashes the server.
    Raises:
        NoProcessError: The server does not exist.
        CallingSelf: The caller is the server itself.
        ServerExited: The server exited before it replied. It may have handled the request.
        NoConnectionError: The connection to the server's node was lost. The server may have handled the request.
        CallTimeout: No reply arrived in time. The server may still handle the request.
        Overloaded: The request was refused immediately. This is a subclass of ``CallTimeout``.

    Source: gen_server:call/3.
    """
    if request is ...:
        if dest is ...:
            if timeout_s is not DEFAULT_TIMEOUT:
                raise UsageError("@call takes no timeout, the caller sets it: handle.method.within(timeout_s)(...)")
            return partial(CallMethod, read_only=read_only, raises=raises)
        return CallMethod(dest, read_only=read_only, raises=raises)
    if read_only is not False or type(raises) is not tuple or raises:
        raise UsageError("read_only and raises are options of the decorator @call, not of call(dest, request)")
    return call_to(require_scheduler("call()"), dest, request, timeout_s, None, None, HANDLE_CALL)


def cast(dest=..., request=..., *, raises=...):
    """Decorate a server's method as a one-way message, or send a one-way request to a server's ``handle_cast``.

    With ``@zc.cast``, senders write ``server.method(...)``, without ``await``. As a function, it is used as
    ``zc.cast(dest, request)``. The sender gets no error if the server does not exist, or if its node is unreachable.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        request: The value that the server's ``handle_cast`` receives.
        raises: Always refused, because a cast has no caller to get the exception. Use ``@zc.call(raises=...)``.

    Source: gen_server:cast/2.
    """
    if raises is not ...:
        raise TypeError("@cast takes no raises=, because a cast has no caller to get the exception. Write "
                        "@zc.call(raises=...), which bus.on accepts too")
    if dest is ...:
        raise TypeError("write @cast without parentheses, or cast(dest, request)")
    if request is ...:
        return CastMethod(decorated("cast", dest))
    if has_send_relay() and relay_send(cast, dest, request):
        return
    cast_to(require_scheduler("cast()"), dest, request, None, None)


cdef object decorated(str what, object function):
    if not callable(function):
        raise UsageError(f"{what}(dest, request) needs a request")
    if isinstance(function, type) and issubclass(function, BaseException):
        raise UsageError(f"@{what} decorates a method; to declare an error write @call(raises={function.__name__})")
    if inspect.isasyncgenfunction(function) or (what == "cast" and inspect.isgeneratorfunction(function)):
        raise ConfigError(f"{function.__qualname__} cannot be a {what}, because it yields: its body would not run in "
                          "the server. Return a list, or take a pid as an argument and zc.send each item to it. To "
                          "stream the items, use @zc.stream on an `async def`")
    if inspect.isgeneratorfunction(function):
        warnings.warn(f"{function.__qualname__} yields: its body runs in the caller, not in the server, and no caller "
                      "on another node gets a reply. Return a list", RuntimeWarning)
    return function
