"""``@stream``: the decorator, its descriptor, and the hidden call with which a reader opens a stream.

The ``self`` of a stream's generator is a *view*: an object that shares the server's attributes, and is also a handle to
the server. Durable attributes are the exception. They are read from the settled state, and cannot be assigned.
"""

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial, wraps
from inspect import ismemberdescriptor
from typing import Any, Concatenate, NoReturn, Protocol, overload

from zmqcluster.core import BoundCall, CallMethod, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, NoSuchMethod, Refusal, UsageError
from zmqcluster.ids import Pid
from zmqcluster.native.declared_errors import declare
from zmqcluster.otp.gen_server import GenServer, Handle
from zmqcluster.otp.server.durability import StreamState
from zmqcluster.otp.server.handler_calls import MethodTarget
from zmqcluster.otp.streams.reading import Reading, Stream
from zmqcluster.otp.streams.source import Source, count_stream
from zmqcluster.runtime.process import is_duration, spawn_link

Raises = type[Exception] | tuple[type[Exception], ...]

VIEW_CLASS = "_view_class"  # an attribute that a server class gets at its first stream


class Opener(Protocol):
    """The call that opens a stream, bound to a server or a worker."""

    def __call__(self, *arguments: Any, **keywords: Any) -> Awaitable[Any]: ...

    def within(self, timeout_s: float | None) -> Opener: ...


class MethodReading(Reading):
    def __init__(
        self, name: str, opener: Opener, arguments: tuple[Any, ...], keywords: dict[str, Any], timeout_s: float | None
    ) -> None:
        super().__init__(name, timeout_s)
        self._opener = opener
        self._arguments = arguments
        self._keywords = keywords

    async def _start_source(self, stand_in: Pid) -> Pid:
        try:
            source: Pid = await self._opener(stand_in, *self._arguments, **self._keywords)
        except NoSuchMethod as error:
            raise NoSuchMethod(error.server, "stream", self.name).with_details(node=error.node) from None
        current_scheduler().deliver_unpaused(stand_in, source)
        return source


class BoundStream[**P, T]:
    """A stream method of one server. Call it, or use ``within`` for a timeout."""

    __slots__ = ("_name", "_opener", "_timeout_s")

    def __init__(self, name: str, opener: Opener, timeout_s: float | None = None) -> None:
        self._name = name
        self._opener = opener
        self._timeout_s = timeout_s

    def __call__(self, /, *arguments: P.args, **keywords: P.kwargs) -> Stream[T]:
        """Return the items, for ``async for``. Nothing is sent until the first one is awaited."""
        return Stream(MethodReading(self._name, self._opener, arguments, keywords, self._timeout_s))

    def within(self, timeout_s: float | None) -> BoundStream[P, T]:
        """Return the same method with a timeout in seconds for the start, and for each item."""
        if timeout_s is not None and not is_duration(timeout_s):
            raise ConfigError(f"a timeout is None or a number of seconds of at least 0, not {timeout_s!r}")
        return BoundStream(self._name, self._opener.within(timeout_s), timeout_s)

    def _bus_target(self) -> MethodTarget:
        opener: Any = self._opener
        if type(opener) is BoundCall:
            return MethodTarget("stream", opener.server_class, self._name, opener)
        of_worker: MethodTarget = opener._bus_target()
        return of_worker._replace(kind="stream", name=self._name)

    def _with_opener(self, opener: Opener) -> BoundStream[P, T]:
        return BoundStream(self._name, opener, self._timeout_s)

    def __aiter__(self) -> NoReturn:
        raise UsageError(f"{self._name} is a method: write `async for item in server.{self._name}(...)`")


class StreamMethod[**P, T]:
    """The descriptor that ``@stream`` creates; ``function`` is the decorated function.

    It adds the call ``opening`` to its class, under a name that no attribute can have.
    """

    def __init__(self, function: Callable[..., Any], raises: Raises = ()) -> None:
        _check(function)
        self.function = function
        self.name = name = function.__name__
        self.raises = declare(raises)

        @wraps(function)  # so the classes in its annotations are declared
        def open_stream(server: GenServer, stand_in: Pid, /, *arguments: Any, **keywords: Any) -> Pid:
            return _open(server, name, stand_in, arguments, keywords)

        open_stream.__name__ = f"@stream {name}"
        self.opening: CallMethod[..., Pid] = CallMethod(open_stream, read_only=True)

    def __set_name__(self, owner: type[Any], name: str) -> None:
        setattr(owner, self.opening.name, self.opening)

    @overload
    def __get__(self, handle: None, owner: type[Any]) -> StreamMethod[P, T]: ...
    @overload
    def __get__(self, handle: object, owner: type[Any]) -> BoundStream[P, T]: ...
    def __get__(self, handle: Any, owner: type[Any]) -> Any:
        if handle is None:
            return self
        if is_view(handle) and getattr(type(handle), self.name) is not self:
            return partial(self.function, handle)  # by ``super()``: a new stream would run the subclass's method again
        return BoundStream(self.name, self.opening.__get__(handle, owner))

    def __call__(self, *_: object, **__: object) -> NoReturn:
        raise UsageError(f"{self.function.__qualname__} needs a server: call it on what start(...) or at(...) returns")


def _check(function: Any) -> None:
    if isinstance(function, type) or not callable(function):
        raise ConfigError(f"@stream decorates a method, not {function!r}; for an error write @stream(raises=...)")
    if not inspect.isasyncgenfunction(inspect.unwrap(function)) and not inspect.isasyncgenfunction(function):
        advice = "write `async def`" if inspect.isgeneratorfunction(function) else "for one reply use @zc.call"
        raise ConfigError(f"{function.__qualname__} cannot be a stream, which is an `async def` that yields: {advice}")
    if (name := function.__name__) in vars(GenServer):
        raise ConfigError(f"{function.__qualname__} cannot be a stream: every server has a {name!r} of its own")


def _open(server: GenServer, name: str, stand_in: Pid, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Pid:
    """Start the source of a stream. Runs as a handler of ``server``."""
    method = getattr(type(server), name, None)
    if not isinstance(method, StreamMethod):  # a subclass has replaced the method
        raise Refusal(NoSuchMethod(type(server).__qualname__, "stream", name))
    whom = f"the stream {type(server).__qualname__}.{name}"
    state = None if server._durable is None else server._durable.stream_state(server, whom)
    source = Source(whom, method.raises, current_pid(), state)
    view = view_of(server, current_pid(), state)
    try:
        items = method.function(view, *arguments, **keywords)
    except TypeError as error:  # the arguments do not fit; no code of a generator has run yet
        raise Refusal(error.with_traceback(None)) from None
    pid = spawn_link(source.run, items, stand_in)
    count_stream(current_pid(), pid)
    return pid


class _Decorator(Protocol):
    def __call__[**P, T](self, function: Callable[Concatenate[Any, P], AsyncIterator[T]], /) -> StreamMethod[P, T]: ...


@overload
def stream[**P, T](function: Callable[Concatenate[Any, P], AsyncIterator[T]], /) -> StreamMethod[P, T]: ...
@overload
def stream(*, raises: Raises = ()) -> _Decorator: ...
def stream(function: Any = None, /, *, raises: Raises = ()) -> Any:
    """Decorate an async generator as a streaming method of a server. Callers on any node read it with
    ``async for item in server.method(...)``.

    The generator runs concurrently with its server, which keeps handling messages, and it ends when its reader does. In
    the generator, ``self`` has the server's attributes, and calls and casts on ``self`` go to the server. The generator
    cannot change durable state.

    Args:
        function: The async generator. Omit it in order to pass options, as in ``@zc.stream(raises=KeyError)``.
        raises: An exception class, or a tuple of them, that reaches the reader unchanged. Any other exception is logged
            as a crash, and the reader gets ``ServerExited``. The server keeps running in both cases. Defaults to none.
    """
    return partial(StreamMethod, raises=raises) if function is None else StreamMethod(function, raises)


# --- the view of the server


def view_of(server: GenServer, pid: Pid, settled: StreamState | None) -> Any:
    cls = type(server)
    if VIEW_CLASS not in vars(cls):
        setattr(cls, VIEW_CLASS, _view_class(cls))
    view = object.__new__(vars(cls)[VIEW_CLASS])
    view.__dict__ = server.__dict__
    view._dest, view._viewed_server, view._settled_state = pid, server, settled
    return view


def is_view(handle: object) -> bool:
    return hasattr(type(handle), "_viewed_server")


def _view_class(cls: type[GenServer]) -> type[Any]:
    members: dict[str, Any] = {
        name: _shared_slot(name)
        for each in cls.__mro__
        for name, member in vars(each).items()
        if ismemberdescriptor(member) and name != "_dest"
    }
    if cls._durable is not None:
        members |= {name: _durable_attribute(name) for name in cls._durable.attribute_names}
    members |= {"__slots__": ("_settled_state", "_viewed_server"), "__getattr__": _missing}
    return type(
        cls.__name__, (cls, Handle), {"__module__": cls.__module__, "__qualname__": cls.__qualname__, **members}
    )


def _shared_slot(name: str) -> property:
    return property(
        lambda view: getattr(view._viewed_server, name), lambda view, value: setattr(view._viewed_server, name, value)
    )


def _durable_attribute(name: str) -> property:
    def refuse(view: Any, *_: object) -> None:
        raise view._settled_state.refusal(name)

    return property(lambda view: view._settled_state.read(name), refuse, refuse)


def _missing(view: object, name: str) -> NoReturn:
    raise AttributeError(f"{type(view).__name__!r} object has no attribute {name!r}", name=name, obj=view)
