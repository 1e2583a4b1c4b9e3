"""Requests to many servers at the same time: ``multi_call``, ``abcast``, and collections of requests.

    replies, bad = await multi_call(["a@10.0.0.5", "b@10.0.0.6"], "stock", ("count", "apples"), timeout_s=1.0)

    requests = Requests()
    for shard in shards:
        requests.add(send_request(shard, "sum", label=shard))
    while requests:
        shard, total = await requests.receive(timeout_s=5.0)

Rule: a request is either awaited by itself, or in one collection. After it was abandoned, its reply is dropped and
never reaches a mailbox.
Source: gen_server multi_call, abcast, send_request, reqids_*.
"""

from collections import deque
from collections.abc import Generator, Iterable
from functools import partial
from typing import Any

from zmqcluster.core import DEFAULT_TIMEOUT_S, Call, current_scheduler
from zmqcluster.errors import CallingSelf, ConnectionFailed, ProcessError, RequestFailed, UsageError
from zmqcluster.ids import Destination
from zmqcluster.runtime.current_node import nodes as visible_nodes
from zmqcluster.runtime.fairness import let_others_run


async def multi_call(
    nodes: Iterable[str] | None, name: str, request: Any, timeout_s: float | None = DEFAULT_TIMEOUT_S
) -> tuple[list[tuple[str, Any]], list[str]]:
    """Call the server with a given local name on several nodes, all at the same time.

    Args:
        nodes: The names of the nodes, which may include this node. None means this node and all connected nodes.
        name: The local name of the server on each node.
        request: The value that each server's ``handle_call`` receives.
        timeout_s: Maximum time to wait for all replies together, in seconds. Defaults to 5. None waits until every
            server has replied or exited.
    Returns:
        Two lists, both in the order of ``nodes``. The first has ``(node, reply)`` for each server that replied. The
        second has the nodes without a reply: the node is unreachable or has no such server, or the server exited,
        refused or timed out.
    Raises:
        EncodeError: The request cannot be encoded. Some servers may have received it.
        CallingSelf: The caller is one of the servers.
    """
    await let_others_run(current_scheduler())  # there may be no nodes to wait for
    requests = [(each, send_request((name, each), request, timeout_s=timeout_s)) for each in _node_names(nodes)]
    replies: list[tuple[str, Any]] = []
    bad: list[str] = []
    try:
        for each, sent in requests:
            try:
                replies.append((each, await sent))
            except Exception:
                bad.append(each)
    finally:
        for _, sent in requests:
            sent.abandon()
    return replies, bad


def abcast(nodes: Iterable[str] | None, name: str, request: Any) -> None:
    """Cast a request to the server with a given local name on several nodes. The call returns immediately, and does not
    check that the servers exist.

    Args:
        nodes: The names of the nodes, which may include this node. None means this node and all connected nodes.
        name: The local name of the server on each node.
        request: The value that each server's ``handle_cast`` receives.
    """
    scheduler = current_scheduler()
    for each in _node_names(nodes):
        scheduler.cast((name, each), request)


def _node_names(nodes: Iterable[str] | None) -> list[str]:
    if nodes is None:
        return [current_scheduler().node, *visible_nodes()]
    return [str(each) for each in nodes]


class Request:
    """A call that ``send_request`` has sent. Await it for the reply, or add it to a ``Requests`` collection.

    Attributes:
        dest: The server to which the request was sent.
        label: The label that was passed to ``send_request``.
    """

    __slots__ = ("_call", "_is_collected", "dest", "label")

    def __init__(self, dest: Destination, call: Call, label: Any) -> None:
        self.dest = dest
        self.label = label
        self._call = call
        self._is_collected = False

    def __await__(self) -> Generator[Any, Any, Any]:
        """The reply. Raises as ``call``, but CallTimeout only if the request has a timeout."""
        if self._is_collected:
            raise UsageError("the request is in a collection: receive its reply there")
        return self._outcome()

    def _outcome(self) -> Generator[Any, Any, Any]:
        return self._call.__await__()

    def _result(self) -> Any:
        """The reply, if the request is done. Raises as the await does."""
        return self._call.result()

    def done(self) -> bool:
        """Return whether the request has received its reply, has failed, or was abandoned."""
        return self._call.done()

    def abandon(self) -> None:
        """Stop waiting for the reply, which is dropped if it arrives. The server may still handle the request."""
        self._call.cancel()

    def __repr__(self) -> str:
        return f"<Request to {self.dest!r}{'' if self.label is None else f' labelled {self.label!r}'}>"


def send_request(dest: Destination, request: Any, label: Any = None, *, timeout_s: float | None = None) -> Request:
    """Send a request to a server's ``handle_call`` without waiting for the reply.

    Errors of the server, such as ``NoProcessError``, are raised where the reply is awaited.

    Args:
        dest: The server: a handle, a pid, a local name, ``(name, node)``, or a name in a registry.
        request: The value that the server's ``handle_call`` receives.
        label: Any value that identifies the reply in a ``Requests`` collection. Defaults to None.
        timeout_s: Time after which the request fails with ``CallTimeout``, in seconds. The default, None, means no
            limit.
    Returns:
        A ``Request``, which you can await or add to a ``Requests`` collection.
    Raises:
        EncodeError: The request cannot be encoded.
        CallingSelf: The server is the caller itself.

    Source: gen_server:send_request/2,4.
    """
    scheduler = current_scheduler()
    try:
        call: Any = scheduler.call(dest, request, timeout_s)
    except CallingSelf:
        raise
    except (ProcessError, ConnectionFailed) as error:
        call = scheduler.promise(dest)
        call.fail(error)
    return Request(dest, call, label)


class Requests:
    """A collection of pending requests, whose replies are received in the order in which they arrive.

    Args:
        requests: The initial requests, as returned by ``send_request``. By default the collection starts empty.
    """

    def __init__(self, requests: Iterable[Request] = ()) -> None:
        self._pending: dict[Request, None] = {}
        self._done: deque[Request] = deque()
        self._waiter: Call | None = None
        for request in requests:
            self.add(request)

    def add(self, request: Request) -> Request:
        """Add a request to the collection, and return the request.

        Args:
            request: The result of ``send_request`` or ``erpc.send_request``.
        Raises:
            UsageError: The request is already in a collection.
        """
        if request._is_collected:
            raise UsageError(f"{request!r} is in a collection already")
        request._is_collected = True
        self._pending[request] = None
        if request.done():
            self._on_done(request, request._call)
        else:
            request._call.add_done_callback(partial(self._on_done, request))
        return request

    def __len__(self) -> int:
        """The number of requests whose reply was not received yet."""
        return len(self._pending)

    def labels(self) -> list[Any]:
        """Return the labels of the requests whose replies have not been received yet, in the order in which they were
        added.
        """
        return [request.label for request in self._pending]

    async def receive(self, timeout_s: float | None = None) -> tuple[Any, Any]:
        """Wait for the next reply. After a timeout, abandon all requests; use ``wait`` to keep them.

        Args:
            timeout_s: Maximum time to wait, in seconds. The default, None, means no limit.
        Returns:
            The label of the request, and its reply.
        Raises:
            RequestFailed: A request has failed. The exception has its ``label``, and the ``error`` that ``call`` would
                have raised.
            UsageError: The collection is empty, or another caller is already waiting for it.
            CallTimeout: No reply arrived in time. The collection is now empty.
        """
        try:
            return await self.wait(timeout_s)
        except TimeoutError:
            self.abandon()
            raise

    async def wait(self, timeout_s: float | None = None) -> tuple[Any, Any]:
        """Wait for the next reply. Unlike ``receive``, keep the requests in the collection after a timeout.

        Args:
            timeout_s: Maximum time to wait, in seconds. The default, None, means no limit.
        Returns:
            The label of the request, and its reply.
        Raises:
            RequestFailed: A request has failed. The exception has its ``label``, and the ``error`` that ``call`` would
                have raised.
            UsageError: The collection is empty, or another caller is already waiting for it.
            CallTimeout: No reply arrived in time.
        """
        await let_others_run(current_scheduler())  # the replies may have come already
        if not self._pending:
            raise UsageError("the collection has no request to wait for")
        if self._waiter is not None:
            raise UsageError("another process or task is already waiting for this collection")
        if not self._done:
            self._waiter = current_scheduler().promise(f"any of {len(self)} servers", timeout_s)
            try:
                await self._waiter
            finally:
                self._waiter = None
        return self._take()

    def check(self) -> tuple[Any, Any] | None:
        """Return the label and the reply of a request whose reply has already arrived, or None if there is none. Does
        not wait.

        Raises:
            RequestFailed: A request has failed.
        """
        return self._take() if self._done else None

    def abandon(self) -> None:
        """Abandon all requests and empty the collection. The servers may still handle the requests."""
        requests, self._pending = list(self._pending), {}
        self._done.clear()
        for request in requests:
            request.abandon()

    def _on_done(self, request: Request, call: Call) -> None:
        if request not in self._pending:
            return
        if call.cancelled():  # by ``request.abandon()``
            del self._pending[request]
        else:
            self._done.append(request)
        if self._waiter is None or self._waiter.done():
            return
        if self._done:
            self._waiter.reply(None)
        elif not self._pending:
            self._waiter.fail(UsageError("every request of the collection was abandoned"))

    def _take(self) -> tuple[Any, Any]:
        request = self._done.popleft()
        del self._pending[request]
        try:
            return request.label, request._result()
        except Exception as error:
            raise RequestFailed(request.label, error) from error
