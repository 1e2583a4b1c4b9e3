"""Remote procedure calls: run an exported function on another node, once, and return its result.

    total = await erpc.call("b@10.0.0.6", count_words, "a text")        # or its name, "shop.texts:count_words"

Each outcome of the call has its own error:

    it returned                               the value
    it raised                                 RemoteError      with the kind, the message and the traceback, as text
    it exited, or an exit signal ended it     RemoteExit       with the reason
    the node cannot be reached, or went down  NoConnectionError
    no result in time                         CallTimeout
    the node does not export it               NotExported
    the node runs too many functions already  RemoteBusy

After NoConnectionError and CallTimeout the function may have run, or may still run; a late result is dropped.
Source: erpc, which unlike rpc distinguishes a returned value from an error.
"""

from collections.abc import Callable, Coroutine, Generator, Iterable
from typing import Any, Generic, TypeVar, overload

from zmqcluster.core import DEFAULT_TIMEOUT_S, Call, current_scheduler
from zmqcluster.errors import (
    CallTimeout,
    ClusterError,
    LinkBusy,
    NoConnectionError,
    NotExported,
    RemoteBusy,
    RemoteError,
    RemoteExit,
    ServerExited,
    UnsendableReply,
)
from zmqcluster.otp.requests import Request
from zmqcluster.runtime.fairness import let_others_run
from zmqcluster.runtime.remote.exported_functions import Function, function_name
from zmqcluster.runtime.remote.remote_spawn import call_node
from zmqcluster.runtime.remote.service import CALL, restored
from zmqcluster.support.frozen import frozen

__all__ = ["Failed", "Outcome", "RemoteRequest", "Returned", "call", "cast", "multicall", "multicast", "send_request"]

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


@frozen
class Returned(Generic[T_co]):
    """The outcome of ``multicall`` for a node on which the function has returned.

    Attributes:
        value: The result of the function.
    """

    value: T_co


@frozen
class Failed:
    """The outcome of ``multicall`` for a node on which the call has failed.

    Attributes:
        error: The exception that ``erpc.call`` would have raised.
    """

    error: Exception


Outcome = Returned[T] | Failed


class RemoteRequest(Request):
    """A remote call that ``erpc.send_request`` has sent. Await it for the result, or add it to a ``Requests``
    collection.

    Attributes:
        node: The name of the node that runs the function.
        function: The exported name of the function.
        timeout_s: The timeout that was passed to ``erpc.send_request``.
    """

    __slots__ = ("function", "node", "timeout_s")

    def __init__(self, node: str, function: str, call: Call, label: Any, timeout_s: float | None) -> None:
        super().__init__((function, node), call, label)
        self.node = node
        self.function = function
        self.timeout_s = timeout_s

    def _outcome(self) -> Generator[Any, Any, Any]:
        try:
            return (yield from self._call.__await__())
        except ClusterError as error:
            public = self._public_error(error)
            raise public from public.__cause__

    def _result(self) -> Any:
        try:
            return self._call.result()
        except ClusterError as error:
            public = self._public_error(error)
            raise public from public.__cause__

    def _public_error(self, error: ClusterError) -> ClusterError:
        """The error of this module for an error of the core."""
        match error:
            case RemoteError():
                return restored(error)
            case ServerExited():
                return RemoteExit(self.node, error.reason, True)
            case CallTimeout():
                return CallTimeout(f"{self.function} on {self.node}", self.timeout_s)
            case NoConnectionError() | LinkBusy() | NotExported() | RemoteBusy() | RemoteExit():
                return error
        text = f"its result cannot be sent: {error.problem}" if isinstance(error, UnsendableReply) else str(error)
        public = RemoteError(self.node, self.function, type(error).__name__, text, "", error)
        public.__cause__ = error
        return public


@overload
async def call(
    node: str,
    function: Callable[..., Coroutine[Any, Any, T]],
    /,
    *arguments: Any,
    timeout_s: float | None = DEFAULT_TIMEOUT_S,
    **keywords: Any,
) -> T: ...
@overload
async def call(
    node: str,
    function: Callable[..., T],
    /,
    *arguments: Any,
    timeout_s: float | None = DEFAULT_TIMEOUT_S,
    **keywords: Any,
) -> T: ...
@overload
async def call(
    node: str, function: str, /, *arguments: Any, timeout_s: float | None = DEFAULT_TIMEOUT_S, **keywords: Any
) -> Any: ...
async def call(
    node: str, function: Function, /, *arguments: Any, timeout_s: float | None = DEFAULT_TIMEOUT_S, **keywords: Any
) -> Any:
    """Run a function on a node, in a process of its own, and return its result.

    Example::

        @zc.remote
        def free_bytes(path: str) -> int:
            return shutil.disk_usage(path).free

        print(await zc.erpc.call("files@10.0.0.7:7101", free_bytes, "/data"))

    Args:
        node: The name of the node, which may be this node.
        function: A function that is exported there with ``@remote``, or the name under which it is exported.
        *arguments: The positional arguments for the function.
        timeout_s: Maximum time to wait, in seconds. Defaults to 5. None means no limit. It is not passed to the
            function.
        **keywords: The keyword arguments for the function.
    Raises:
        RemoteError: The function raised an exception.
        RemoteExit: The function's process exited.
        NotExported: The node does not export the function, which did not run.
        RemoteBusy: The node is running too many remote calls. The function did not run.
        NoConnectionError: The node is unreachable, or went down. The function may have run.
        CallTimeout: No result arrived in time. The function may have run, or may still be running.
        EncodeError: An argument cannot be encoded. Nothing was sent.
        FrameTooLarge: The arguments are too large. Nothing was sent.
        ConfigError: The function has no exported name. Nothing was sent.
        LinkBusy: The connection to the node is full. Nothing was sent.

    Source: erpc:call/5, which has no time limit by default.
    """
    return await send_request(node, function, *arguments, timeout_s=timeout_s, **keywords)


def cast(node: str, function: Function, /, *arguments: Any, **keywords: Any) -> None:
    """Run a function on a node without waiting for its result. Errors that occur after the send are not reported to the
    caller.

    Args:
        node: The name of the node, which may be this node.
        function: A function that is exported there with ``@remote``, or the name under which it is exported.
        *arguments: The positional arguments for the function.
        **keywords: The keyword arguments for the function.
    Raises:
        EncodeError: An argument cannot be encoded.
        ConfigError: The function has no exported name, or a node's name is malformed.

    Source: erpc:cast/4.
    """
    _send_call(node, function, arguments, keywords, None).cancel()


def multicast(nodes: Iterable[str], function: Function, /, *arguments: Any, **keywords: Any) -> None:
    """Run a function on several nodes without waiting for the results. Errors that occur after the send are not
    reported.

    Args:
        nodes: The names of the nodes, which may include this node.
        function: A function that is exported there with ``@remote``, or the name under which it is exported.
        *arguments: The positional arguments for the function.
        **keywords: The keyword arguments for the function.
    Raises:
        EncodeError: An argument cannot be encoded.
        ConfigError: The function has no exported name, or a node's name is malformed.

    Source: erpc:multicast/4.
    """
    for node in nodes:
        cast(node, function, *arguments, **keywords)


@overload
async def multicall(
    nodes: Iterable[str],
    function: Callable[..., Coroutine[Any, Any, T]],
    /,
    *arguments: Any,
    timeout_s: float | None = DEFAULT_TIMEOUT_S,
    **keywords: Any,
) -> list[Outcome[T]]: ...
@overload
async def multicall(
    nodes: Iterable[str],
    function: Callable[..., T],
    /,
    *arguments: Any,
    timeout_s: float | None = DEFAULT_TIMEOUT_S,
    **keywords: Any,
) -> list[Outcome[T]]: ...
@overload
async def multicall(
    nodes: Iterable[str],
    function: str,
    /,
    *arguments: Any,
    timeout_s: float | None = DEFAULT_TIMEOUT_S,
    **keywords: Any,
) -> list[Outcome[Any]]: ...
async def multicall(
    nodes: Iterable[str],
    function: Function,
    /,
    *arguments: Any,
    timeout_s: float | None = DEFAULT_TIMEOUT_S,
    **keywords: Any,
) -> list[Outcome[Any]]:
    """Run a function on several nodes at the same time, and wait for all outcomes.

    Args:
        nodes: The names of the nodes, which may include this node. A node that is listed twice is called twice.
        function: A function that is exported there with ``@remote``, or the name under which it is exported.
        *arguments: The positional arguments for the function.
        timeout_s: Maximum time to wait for all calls together, in seconds. Defaults to 5. None means no limit.
        **keywords: The keyword arguments for the function.
    Returns:
        A list with ``Returned(value)`` or ``Failed(error)`` for each node, in the order of ``nodes``.
    Raises:
        EncodeError: An argument cannot be encoded. Some nodes may have been called.
        ConfigError: The function has no exported name, or a node's name is malformed. Some nodes may have been called.

    Source: erpc:multicall/5.
    """
    await let_others_run(current_scheduler())  # there may be no nodes to wait for
    requests = [send_request(node, function, *arguments, timeout_s=timeout_s, **keywords) for node in nodes]
    outcomes: list[Outcome[Any]] = []
    try:
        for request in requests:
            try:
                outcomes.append(Returned(await request))
            except ClusterError as error:
                outcomes.append(Failed(error))
    finally:
        for request in requests:
            request.abandon()
    return outcomes


def send_request(
    node: str,
    function: Function,
    /,
    *arguments: Any,
    label: Any = None,
    timeout_s: float | None = None,
    **keywords: Any,
) -> RemoteRequest:
    """Start a function on a node without waiting for its result. The other errors of ``erpc.call`` are raised where the
    result is awaited.

    Args:
        node: The name of the node, which may be this node.
        function: A function that is exported there with ``@remote``, or the name under which it is exported.
        *arguments: The positional arguments for the function.
        label: Any value that identifies the reply in a ``Requests`` collection. Defaults to None.
        timeout_s: Time after which the request fails with ``CallTimeout``, in seconds. The default, None, means no
            limit.
        **keywords: The keyword arguments for the function.
    Returns:
        A ``RemoteRequest``, which you can await or add to a ``Requests`` collection.
    Raises:
        EncodeError: An argument cannot be encoded.
        ConfigError: The function has no exported name, or a node's name is malformed.

    Source: erpc:send_request/4, receive_response/2, reqids_new/0.
    """
    name = function_name(function)
    return RemoteRequest(str(node), name, _send_call(node, name, arguments, keywords, timeout_s), label, timeout_s)


def _send_call(
    node: str, function: Function, arguments: tuple[Any, ...], keywords: dict[str, Any], timeout_s: float | None
) -> Call:
    return call_node(node, CALL, (function_name(function), arguments), keywords, timeout_s)
