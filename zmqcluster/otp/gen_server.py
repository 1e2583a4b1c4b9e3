"""GenServer: a process with state that answers requests, one at a time.

    init ──> [ handle_call | handle_cast | handle_info ]* ──> terminate

    class Counter(GenServer):
        @call
        def add(self, amount: int) -> int: ...

    counter = await Counter.start()          # a handle to the process, not the server's state
    total = await counter.add(2)             # mypy knows: int

State is kept in the attributes of ``self``. A plain ``def`` handler is called by the core directly. An ``async def``
handler may await anything; meanwhile the server takes no other message. Plain handlers of one node share its context
variables. A handler returns its reply, or a ServerAction: Reply, NoReply (reply later with ``reply``), Stop, Continue.

``call`` and ``cast`` are functions, and decorators of typed methods. A typed method is a descriptor: on a handle it
sends the request; inside the server the plain function is ``Counter.add.function``. Source: OTP gen_server.
"""

import logging
from types import FunctionType
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn, Self

from zmqcluster.core import Addressed, Behaviour, Call, check_reason, current_scheduler, new_handle
from zmqcluster.errors import ConfigError, NotRegistered, Refusal, ServerExited, UsageError
from zmqcluster.exits import Normal
from zmqcluster.ids import Destination, Pid, Ref, Via
from zmqcluster.native.annotations import local_names
from zmqcluster.native.brief_text import brief_call, outline
from zmqcluster.otp.server.callback_arguments import Undelivered
from zmqcluster.otp.server.callbacks import apply_action, behaviour_of, handle_exception, maybe_await
from zmqcluster.otp.server.crash_report import message_text
from zmqcluster.otp.server.durability import OF_HANDLES, Durability, durability_of
from zmqcluster.otp.server.server_classes import (
    attributes_of,
    callback,
    check_methods,
    check_settings,
    declare_methods,
    misspelt,
    register_server_class,
    untyped,
    warn_of_near_misses,
)
from zmqcluster.otp.server.start import start_server, start_server_on
from zmqcluster.runtime.remote.callers import Caller
lazy from zmqcluster.otp.server.job_info import JobInfo

_log = logging.getLogger("zmqcluster.gen_server")

if TYPE_CHECKING:
    from zmqcluster.otp.server.start_types import Starter  # pyright: ignore[reportMissingModuleSource]
else:
    Starter = Addressed

NORMAL = Normal()
FUNCTIONS = ("call", "cast", "monitor", "send", "send_request", "stop")  # of zmqcluster; a handle has no such methods


class Handle:
    """Base class of handles. Its AttributeError explains where to find the missing attribute.

    The server class itself has no ``__getattr__``, because that would double the cost of each access to the state.
    """

    __slots__ = ()

    if not TYPE_CHECKING:  # else mypy would accept any attribute

        def __getattr__(self, name: str) -> Any:
            problem = "the state is in the server's process: ask for it with a @zc.call method"
            if name in FUNCTIONS:
                problem = f"zc.{name} is a function that takes it"
            problem = f"{type(self).__name__!r} object has no attribute {name!r}; this is a handle, {problem}"
            raise AttributeError(problem, name=name, obj=self)


def handle_class(cls: type[Any]) -> Any:
    """The class of handles to servers of ``cls``. It has the name and the module of ``cls``."""
    if issubclass(cls, Handle):
        return cls
    fields = () if cls._durable is None else cls._durable.names
    own = {name: vars(GenServer)[name] for name in OF_HANDLES if name in fields}
    return type(cls.__name__, (cls, Handle), {"__module__": cls.__module__, "__qualname__": cls.__qualname__, **own})


class GenServer(Starter):
    """The base class of servers. A server is an object that runs in its own process and handles one message at a time.

    Subclass it, and mark the methods that others may use with ``@call`` or ``@cast``. ``start`` returns a handle that
    has these methods. Inside the server, ``self`` is the state. With ``class Order(GenServer, durable="orders")``, the
    annotated attributes are saved to the store before each reply.

    Example::

        class Counter(zc.GenServer):
            def init(self, start: int) -> None:
                self.count = start

            @zc.call
            def add(self, amount: int) -> int:
                self.count += amount
                return self.count

        counter = await Counter.start(10)
        assert await counter.add(2) == 12

    Attributes:
        mailbox_bound: Maximum number of queued messages. The default, None, sets no bound for this class.
        mailbox_policy: What a full mailbox does: ``"drop_new"``, the default, ``"drop_old"`` or ``"refuse"``.
        hibernate_after_s: Idle time after which the mailbox's memory is freed, in seconds. By default it is never
            freed.
        sleep_after_s: Idle time after which a durable worker stops until it is needed again, in seconds. Defaults to
            None.
        version: The version of a durable state. ``code_change`` converts a state with an older version. Defaults to 1.
        once_window_s: How long a durable server retains its replies to calls with ``once``, in seconds. Defaults to one
            day.
        max_delivery_attempts: Number of attempts to handle a message of ``on_commit`` or ``enqueue``. Defaults to 10,
            which takes about nine minutes.
        forget_after_s: Delete a durable state that has not changed for this many seconds. By default it is never
            deleted.
        keep_failed_jobs_s: Delete a failed job after this many seconds. By default it is retained until it is retried
            or discarded.
        roll_back_refusals: Whether a durable server discards the changes of a call that it refuses. Defaults to True.
            Other servers have no rollback.
    """

    __slots__ = ("__dict__",)

    mailbox_bound: ClassVar[int | None] = None  # the most messages that can be queued
    mailbox_policy: ClassVar[str] = "drop_new"  # what a full mailbox does; or "drop_old", "refuse"
    hibernate_after_s: ClassVar[float | None] = None  # idle time after which the memory of the mailbox is freed
    max_delivery_attempts: ClassVar[int] = 10  # for a message of ``on_commit`` or ``enqueue``: about nine minutes
    forget_after_s: ClassVar[float | None] = None  # a durable state that has not changed for this long is deleted
    keep_failed_jobs_s: ClassVar[float | None] = None  # a failed job that is this old is deleted
    if TYPE_CHECKING:  # at run time they would hide those of a mixin, and forbid typed methods of these names
        roll_back_refusals: ClassVar[bool] = True  # False saves what a call has changed before it refuses
        # A subclass may also use these names for attributes and methods. Each checker allows that in another form.
        if False:  # only mypy reads this

            @untyped
            def version(self) -> int: ...
            @untyped
            def sleep_after_s(self) -> float | None: ...
            @untyped
            def once_window_s(self) -> float: ...
        else:
            once_window_s = untyped(86_400.0)  # how long a durable server keeps its replies to ``once``
            sleep_after_s = untyped(None)  # idle time after which a durable worker stops until it is needed
            version = untyped(1)  # of a durable state; ``code_change`` converts an older one

    _dest: Destination
    _behaviour: ClassVar[Behaviour | None] = None
    _handle_class: ClassVar[Any] = None
    _durable: ClassVar[Durability | None] = None
    _has_jobs: ClassVar[bool] = False  # set by ``@job``
    _observes_jobs: ClassVar[bool] = False  # see JobObserver
    _on_action = staticmethod(apply_action)  # (server, message, action), after a handler returned one
    _on_exception = staticmethod(handle_exception)  # (server, message, error), after a handler raised
    _saved: Any  # only in a durable server, where it belongs to ``_durable``

    if not TYPE_CHECKING:  # mypy checks the arguments itself

        def __new__(cls, *arguments: Any, **keywords: Any) -> Self:
            if arguments or keywords:
                raise UsageError(f"a server is started, in a process of its own: write await {cls.__name__}.start(...)")
            return object.__new__(cls)

    def __init_subclass__(cls, *, durable: str | None = None, **keywords: Any) -> None:
        super().__init_subclass__(**keywords)
        cls._behaviour = cls._handle_class = None
        if not issubclass(cls, Handle):
            local = local_names(cls)
            cls._durable = durability_of(cls, durable, GenServer, local)
            declare_methods(cls, local)
            check_methods(cls, GenServer)
            register_server_class(cls)

    def _attach_saved(self, state: Any) -> None:
        """Give a durable server the object that loads and saves its state. Called before its ``init``."""
        self._saved = state

    @classmethod
    def _behaviour_table(cls) -> Behaviour:
        """Return the class's table of handlers for the core. It is built at the first start."""
        if cls._behaviour is None:
            check_settings(cls, GenServer)
            warn_of_near_misses(cls)
            if cls._durable is None:
                _check_plain_class(cls)
            else:
                cls._durable.check_class(GenServer)
            cls._behaviour = behaviour_of(cls)
        return cls._behaviour

    # --- callbacks
    def init(self, *arguments: Any, **keywords: Any) -> Any:
        """Override this method to set up the server's state. It runs in the new process before ``start`` returns, and
        may be async.

        Args:
            *arguments: The positional arguments of ``start``.
            **keywords: The keyword arguments of ``start``, except ``name`` and ``timeout_s``.
        Returns:
            Usually None. ``Ignore()`` or ``Stop(reason)`` abandons the start, and ``Continue(value)`` calls
            ``handle_continue`` next. ``NoReply(timeout_s=...)`` sends ``TIMEOUT`` to ``handle_info`` if no message
            arrives within that time.
        """
        if arguments or keywords:
            raise TypeError(f"{type(self).__name__} has no init that fits {brief_call('init', arguments, keywords)}")

    @callback
    def handle_call(self, request: Any, caller: Call) -> Any:
        """Override this method to answer the requests of ``zc.call(server, request)``. Methods marked with ``@call`` do
        not need it.

        Args:
            request: The value that the caller has sent.
            caller: Identifies the call, for a later ``zc.reply``.
        Returns:
            The reply, or one of the actions ``Reply``, ``NoReply``, ``Continue`` and ``Stop``.
        """
        hint = misspelt(self, "handle_call", GenServer)
        raise UsageError(f"{type(self).__name__} has no handle_call, but was called with {outline(request)}{hint}")

    @callback
    def handle_cast(self, request: Any) -> Any:
        """Override this method to handle the one-way requests of ``zc.cast(server, request)``. Methods marked with
        ``@cast`` do not need it.

        Args:
            request: The value that the sender has sent.
        Returns:
            None, or an action such as ``Stop(reason)`` or ``Continue(value)``.
        """
        hint = misspelt(self, "handle_cast", GenServer)
        raise UsageError(f"{type(self).__name__} has no handle_cast, but was cast {outline(request)}{hint}")

    @callback
    def handle_info(self, message: Any) -> Any:
        """Override this method to handle messages that are neither calls nor casts. By default they are logged and
        dropped.

        Args:
            message: A value that was sent with ``zc.send``, or a message such as ``Down``, ``Alarm`` or ``TIMEOUT``. A
                server that traps exits also receives ``Exit``.
        Returns:
            None, or an action such as ``Stop(reason)`` or ``Continue(value)``.
        """
        hint = misspelt(self, "handle_info", GenServer)
        _log.warning("%s dropped an unexpected message: %s%s", type(self).__name__, message_text(message), hint)

    @callback
    def handle_continue(self, value: Any) -> Any:
        """Override this method to continue work after ``init`` or a handler has returned ``Continue(value)``. It runs
        before the next message is handled.

        Args:
            value: The value of that ``Continue``.
        Returns:
            None, or an action such as ``Stop(reason)`` or ``Continue(value)``.
        """
        raise UsageError(f"{type(self).__name__} has no handle_continue, but got Continue with {outline(value)}")

    @callback
    def handle_undelivered(self, undelivered: Undelivered) -> Any:
        """Override this method to compensate for a message that this worker has sent with ``on_commit``, and that has
        had no effect.

        The method takes effect exactly once. If it raises an exception or is not overridden, the message is parked,
        which means that it stays in the store for an operator.

        Args:
            undelivered: The message, its receiver, and the last error.
        """
        hint = misspelt(self, "handle_undelivered", GenServer)
        raise Refusal(UsageError(f"{type(self).__name__} has no handle_undelivered for {undelivered.error!r}{hint}"))

    if TYPE_CHECKING:  # only a class that has this method, perhaps from a mixin, gets letters about its jobs

        def handle_job_ended(self, job: JobInfo, /) -> Any:
            """Called once for each job of this worker that fails or is cancelled, like the handler of a letter."""

    @classmethod
    def _handles_job_ends(cls) -> bool:
        return isinstance(getattr(cls, "handle_job_ended", None), FunctionType)

    @classmethod
    def _overrides_terminate(cls) -> bool:
        return cls.terminate is not GenServer.terminate

    @callback
    def terminate(self, reason: Any) -> Any:
        """Override this method to clean up before the server exits.

        It is called after ``Stop``, after a crash, and when the server's supervisor or its node stops it gracefully. It
        is not called if ``init`` has not returned, if the server is killed, or if the crash of a linked process ends
        the server.

        Args:
            reason: The exit reason, such as ``Normal()`` or ``Crashed(...)``.
        """

    def format_status(self) -> Any:
        """Return the state that ``sys.get_status`` shows, and crash reports if ``inspect_values`` is on. Override this
        method to hide secrets or to shorten the state.
        """
        return attributes_of(self)

    @callback
    def code_change(self, old_version: Any, extra: Any) -> Any:
        """Override this method to migrate the attributes of an older version of the class.

        It is called when a durable server loads a state with an older ``version``, and by ``sys.change_code``.

        Args:
            old_version: The ``version`` with which a durable state was saved, or the ``old_version`` that was passed to
                ``sys.change_code``.
            extra: The ``extra`` that was passed to ``sys.change_code``. Otherwise None.
        """

    async def _change_code(self, old_version: Any, extra: Any) -> None:
        """Call ``code_change``; a StateMachine also checks its state."""
        await maybe_await(self.code_change(old_version, extra))

    def _may_sleep(self) -> bool:
        """Whether an idle durable server may stop until its next call; false while it has letters, jobs or events."""
        return self._durable is not None and self._durable.may_sleep(self)

    def _handles_undelivered(self) -> bool:
        """Whether a letter that returns would reach a handler."""
        return type(self).handle_undelivered is not GenServer.handle_undelivered

    def _handles_info(self) -> bool:
        """Whether an alarm would reach a handler."""
        return getattr(self.handle_info, "__func__", None) is not GenServer.handle_info

    async def _init_again(self) -> Any:
        """Set up the unsaved attributes of a running worker: see durable/server/rollback.py."""
        return await maybe_await(self.init())

    # --- clients
    if not TYPE_CHECKING:  # type checkers know them from Starter

        @classmethod
        async def start(
            cls, *arguments: Any, name: str | Via | None = None, timeout_s: float | None = None, **keywords: Any
        ) -> Self:
            """Start a server in a new process, and wait until its ``init`` has returned.

            Args:
                *arguments: The positional arguments for ``init``.
                name: A local name, or a name in a registry such as ``registry.via(key)``. It is registered before
                    ``init`` runs. By default the server has no name.
                timeout_s: Time limit for ``init``, in seconds. The default, None, means no limit.
                **keywords: The keyword arguments for ``init``.
            Returns:
                A handle to the server.
            Raises:
                AlreadyStarted: The name is taken. ``init`` did not run.
                StartFailed: ``init`` raised an exception, returned ``Stop`` or ``Ignore``, or timed out. The process
                    has exited.
            """
            return cls.at(await start_server(cls, arguments, keywords, name=name, timeout_s=timeout_s))

        @classmethod
        async def start_link(
            cls, *arguments: Any, name: str | Via | None = None, timeout_s: float | None = None, **keywords: Any
        ) -> Self:
            """Start a server like ``start``, and link it to the current process, whose exit then stops the server.

            Args:
                *arguments: The positional arguments for ``init``.
                name: A local name, or a name in a registry such as ``registry.via(key)``. It is registered before
                    ``init`` runs. By default the server has no name.
                timeout_s: Time limit for ``init``, in seconds. The default, None, means no limit.
                **keywords: The keyword arguments for ``init``.
            Returns:
                A handle to the server.
            Raises:
                AlreadyStarted: The name is taken. ``init`` did not run.
                StartFailed: ``init`` raised an exception, returned ``Stop`` or ``Ignore``, or timed out. The process
                    has exited.
            """
            return cls.at(await start_server(cls, arguments, keywords, name=name, timeout_s=timeout_s, link=True))

    @classmethod
    async def start_on(
        cls,
        node: str,
        *arguments: Any,
        name: str | Via | None = None,
        timeout_s: float | None = None,
        **keywords: Any,
    ) -> Self:
        """Start a server on another node, and wait until its ``init`` has returned. A ``name`` is registered on that
        node.

        Args:
            node: The name of the node, which must have imported this class.
            *arguments: The positional arguments for ``init``.
            name: A local name, or a name in a registry such as ``registry.via(key)``. It is registered before ``init``
                runs. By default the server has no name.
            timeout_s: Time limit for ``init``, in seconds. The default, None, means no limit.
            **keywords: The keyword arguments for ``init``.
        Returns:
            A handle to the server.
        Raises:
            AlreadyStarted: The name is taken. ``init`` did not run.
            StartFailed: ``init`` raised an exception, returned ``Stop`` or ``Ignore``, or timed out. The process has
                exited.
            NotExported: The node does not know this class. Nothing was started.
            NoConnectionError: The node is unreachable, or went down. The server may be running.
        """
        return cls.at(await start_server_on(node, cls, arguments, keywords, name=name, timeout_s=timeout_s))

    @classmethod
    def at(cls, dest: Destination) -> Self:
        """Return a handle to a server of this class that is already running. Whether the server exists is not checked.

        Args:
            dest: The server's pid, its local name, ``(name, node)``, or its name in a registry.
        """
        if cls._handle_class is None:
            cls._handle_class = handle_class(cls)
        handle: Self = new_handle(cls._handle_class, dest)
        return handle

    @property
    def dest(self) -> Destination:
        """The pid or name to which this handle sends its messages."""
        try:
            return self._dest
        except AttributeError:
            name = type(self).__name__
            advice = ". A worker sends a message to itself with workers[zc.own_key()].<method>.on_commit(...)"
            raise UsageError(
                f"this is the state of {name}, not a handle: {name}.start(...) gives one; "
                f"inside the server call the plain function {name}.<method>.function(self, ...)"
                + ("" if self._durable is None else advice)
            ) from None

    @dest.setter
    def dest(self, value: Destination) -> NoReturn:
        raise UsageError(_reserved_attribute(self, "dest"))

    @property
    def pid(self) -> Pid:
        """The pid of the server behind this handle. Raises ``NotRegistered`` if the handle has a name that no process
        holds.
        """
        pid = self.whereis()
        if pid is None:
            raise NotRegistered(self.dest)
        return pid

    @pid.setter
    def pid(self, value: Pid) -> NoReturn:
        raise UsageError(_reserved_attribute(self, "pid"))

    def whereis(self) -> Pid | None:
        """Return the pid of the server behind this handle, or None if the handle has a name that no process holds.

        Raises:
            UsageError: The handle refers to an alias, or to a local name on another node.
        """
        dest = self.dest
        if isinstance(dest, Pid):
            return dest
        if isinstance(dest, tuple) and dest[1] == current_scheduler().node:
            dest = dest[0]
        if isinstance(dest, str):
            return current_scheduler().whereis(dest)
        if isinstance(dest, tuple | Ref):
            raise UsageError("the pid behind (name, node) or an alias is known on its node only")
        return dest.whereis()

    def __repr__(self) -> str:
        dest = getattr(self, "_dest", None)
        return f"<{type(self).__name__} {'server' if dest is None else f'at {dest!r}'}>"


def _check_plain_class(cls: type[GenServer]) -> None:
    """Report what only works in a durable class."""
    if cls.forget_after_s is not None:
        _log.warning("%s is not durable, so its forget_after_s forgets nothing", cls.__qualname__)
    if getattr(cls, "roll_back_refusals", None):
        raise ConfigError(f"{cls.__qualname__} is not durable, so roll_back_refusals has no state to return to")
    if cls._has_jobs:
        advice = f'class {cls.__name__}(zc.GenServer, durable="...")'
        raise ConfigError(f"{cls.__qualname__} has a job, which is saved with its state: {advice}")


def _reserved_attribute(server: GenServer, name: str) -> str:
    return f"{name!r} of a {type(server).__name__} is where its handles lead: give your attribute another name"


def reply(caller: Call | Caller, value: Any) -> None:
    """Send the reply to a call whose handler has returned ``NoReply``.

    Any process that has received ``caller`` can reply, on any node. Another thread may also reply to a ``Call``. If the
    caller has exited or timed out, the reply is dropped without an error.

    Args:
        caller: The ``caller`` argument of ``handle_call``, or the result of ``zc.caller()``.
        value: The result that the caller receives.
    Raises:
        AlreadyReplied: The call already has a reply, so this one is dropped. A reply from another node does not raise
            this error.
        ConfigError: ``caller`` is not the caller of a call.
    """
    send_reply = getattr(caller, "reply", None)
    if send_reply is None:
        raise ConfigError(f"reply takes the caller that handle_call was given, or zc.caller(), not {caller!r}")
    send_reply(value)


async def stop(dest: Destination, reason: Any = NORMAL, timeout_s: float | None = None) -> None:
    """Stop a server, even a suspended one, and wait until it has exited.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        reason: The exit reason, which the server's ``terminate`` receives. Defaults to ``Normal()``.
        timeout_s: Maximum time to wait, in seconds. The default, None, means no limit.
    Raises:
        NoProcessError: The server does not exist.
        CallingSelf: The server is the caller itself. Return ``Stop()`` from the handler instead.
        NoSuchMethod: The process is not a server. Send it an exit signal instead.
        CallTimeout: The server has not exited in time, but may still do so.
        ServerExited: The server exited with a different reason.
    """
    check_reason(reason)
    try:
        await current_scheduler().call(dest, (reason,), timeout_s, "$stop")
    except ServerExited as ended:
        if ended.reason != reason:
            raise
