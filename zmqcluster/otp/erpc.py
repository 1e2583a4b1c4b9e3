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

from __future__ import annotations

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
from zmqcluster.runtime.remote.remote_errors import restored
from zmqcluster.runtime.remote.remote_spawn import call_node
from zmqcluster.runtime.remote.service import CALL
from zmqcluster.support.frozen import frozen

__all__ = ["Failed", "Outcome", "RemoteRequest", "Returned", "call", "cast", "multicall", "multicast", "send_request"]

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


@frozen
class Returned(Generic[T_co]):
    """The function returned ``value``."""

    value: T_co


@frozen
class Failed:
    """The call failed with ``error``, which ``call`` would have raised."""

    error: Exception


Outcome = Returned[T] | Failed


class RemoteRequest(Request):
    """A call whose result is awaited later: ``await`` it, or ``add`` it to ``Requests``."""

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
    """Run ``function(*arguments, **keywords)`` on ``node``, in a process of its own; return what it returns.

    Args:
        node: its name; it may be this node.
        function: exported there with ``@remote``, or the name under which it is exported.
        timeout_s: the longest wait; None means no limit. It is not passed to the function.
    Raises:
        RemoteError, RemoteExit, NoConnectionError, CallTimeout, NotExported, RemoteBusy: see the module.
        EncodeError, FrameTooLarge: an argument cannot be sent. ConfigError: the function has no name. Nothing was sent.
        LinkBusy: the connection to the other node is full. Nothing was sent.
    Source: erpc:call/5, which has no time limit by default.
    """
    return await send_request(node, function, *arguments, timeout_s=timeout_s, **keywords)


def cast(node: str, function: Function, /, *arguments: Any, **keywords: Any) -> None:
    """``call`` without a result: return at once. Later errors are not reported to the caller.

    Raises:
        EncodeError: an argument cannot be sent. ConfigError: the function, or the node, has no name.
    Source: erpc:cast/4.
    """
    _send_call(node, function, arguments, keywords, None).cancel()


def multicast(nodes: Iterable[str], function: Function, /, *arguments: Any, **keywords: Any) -> None:
    """``cast`` to each of ``nodes``. Source: erpc:multicast/4."""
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
    """``call`` to all of ``nodes`` at the same time.

    Args:
        timeout_s: the timeout for all calls together.
    Returns:
        an outcome for each of ``nodes``, in their order; a node that is listed twice is called twice.
    Raises:
        EncodeError, ConfigError: as ``call``; some nodes may have been called.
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
    """Start a ``call`` whose result is awaited later, or received from a collection.

    Args:
        label: identifies the result in a collection.
        timeout_s: after this time the request fails with CallTimeout. None means no limit.
    Raises:
        EncodeError, ConfigError: as ``call``. Other errors are raised where the result is awaited.
    Source: erpc:send_request/4, receive_response/2, reqids_new/0.
    """
    name = function_name(function)
    return RemoteRequest(str(node), name, _send_call(node, name, arguments, keywords, timeout_s), label, timeout_s)


def _send_call(
    node: str, function: Function, arguments: tuple[Any, ...], keywords: dict[str, Any], timeout_s: float | None
) -> Call:
    return call_node(node, CALL, (function_name(function), arguments), keywords, timeout_s)
