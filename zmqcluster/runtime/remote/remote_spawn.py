"""``spawn_on``, ``spawn_link_on`` and ``spawn_monitor_on``: start processes on other nodes.

    pid = await spawn_on("b@10.0.0.6", archive, "2024-06")          # or its name, "shop.orders:archive"

The call sends the request at once, and the await returns the pid. The process is then used like one of this node: send,
link, monitor, exit. If its node is unreachable, or goes down first, the await returns a pid without a process. A link
to it and a monitor of it end with ``NoConnection``; the function may still have run.
Source: erlang:spawn/4, spawn_link/4, spawn_monitor/4.
"""

from collections.abc import Generator
from typing import Any, Final

from zmqcluster.core import Call, current_scheduler, decode, encode, fire_monitor
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConnectionFailed, NoConnectionError, RemoteError
from zmqcluster.exits import NoConnection
from zmqcluster.ids import NodeName, Pid, Ref
from zmqcluster.runtime.current_node import node as own_node
from zmqcluster.runtime.process import Policy, link, monitor
from zmqcluster.runtime.remote.exported_functions import Function, function_name
from zmqcluster.runtime.remote.service import SPAWN, Proceed, node_pid, restored

NO_PROCESS_ID: Final = 2**64 - 1  # no process has it

Options = dict[str, Any]


def call_node(node: str, method: str, request: tuple[Any, ...], keywords: Options, timeout_s: float | None) -> Call:
    """Call the remote service of a node; of this node without a connection.

    Raises:
        ConfigError: ``node`` is not a node name.
        EncodeError, FrameTooLarge: the request cannot be sent.
    """
    scheduler, node = current_scheduler(), str(node)  # it may be a NodeName
    if node == scheduler.node:
        promise = scheduler.promise(node, timeout_s)
        if scheduler.copy_messages:
            copies: Any = decode(encode((request, keywords)))  # as if the request came from another node
            request, keywords = copies
        own_node().remote.perform(promise, method, request, keywords)
        return promise
    if scheduler.connection_to(node) is None:
        NodeName.parse(node)
    try:
        return scheduler.call(node_pid(node), request, timeout_s, method, keywords)
    except ConnectionFailed as error:
        promise = scheduler.promise(node)
        promise.fail(error)
        return promise


class Spawning:
    """The result of ``spawn_on``: ``await`` it for the pid. The process starts even without that."""

    __slots__ = ("_call", "node")

    def __init__(self, node: str, call: Call) -> None:
        self.node = node
        self._call = call
        call.close()  # no warning if nobody awaits it

    def __await__(self) -> Generator[Any, Any, Pid]:
        try:
            pid: Pid = yield from self._call.__await__()
            return pid
        except NoConnectionError:
            return Pid(str(self.node), 0, NO_PROCESS_ID)
        except RemoteError as error:
            remote_error = restored(error)
            raise remote_error from remote_error.__cause__

    def __repr__(self) -> str:
        return f"<Spawning on {self.node}>"


def spawn_on(
    node: str,
    function: Function,
    *arguments: Any,
    name: str | None = None,
    bound: int | None = None,
    policy: Policy = "drop_new",
) -> Spawning:
    """Start a process on another node. Await the result to get the process's pid.

    Args:
        node: The name of the node, which may be this node.
        function: A function that is exported there with ``@remote``, or the name under which it is exported.
        *arguments: The positional arguments for the function.
        name: A local name under which the process is registered on that node. By default it has none.
        bound: Maximum number of messages in the process's mailbox, as for ``spawn``. Defaults to None.
        policy: What a full mailbox does: ``"drop_new"``, the default, ``"drop_old"`` or ``"refuse"``.
    Raises:
        EncodeError: An argument cannot be encoded.
        ConfigError: The function has no exported name, or a node's name is malformed.
        NotExported: The node does not export the function. This and the following errors are raised by the ``await``.
        AlreadyRegistered: ``name`` is taken on that node.
        LinkBusy: The connection to the node is full. Nothing was sent.
        RemoteError: Calling the function failed, for example because the arguments do not fit.
    """
    return _spawn(node, function, arguments, None, name, bound, policy)


async def spawn_link_on(
    node: str,
    function: Function,
    *arguments: Any,
    name: str | None = None,
    bound: int | None = None,
    policy: Policy = "drop_new",
) -> Pid:
    """Start a process on another node and link it to the current process in one step, so that its exit reason arrives
    however soon it exits. Raises the same errors as ``spawn_on``.

    Args:
        node: The name of the node, which may be this node.
        function: A function that is exported there with ``@remote``, or the name under which it is exported.
        *arguments: The positional arguments for the function.
        name: A local name under which the process is registered on that node. By default it has none.
        bound: Maximum number of messages in the process's mailbox, as for ``spawn``. Defaults to None.
        policy: What a full mailbox does: ``"drop_new"``, the default, ``"drop_old"`` or ``"refuse"``.
    Returns:
        The pid of the new process.
    """
    owner = current_pid()
    pid = await _spawn(node, function, arguments, owner, name, bound, policy)
    if _has_no_process(pid):
        current_scheduler().exit(pid, owner, NoConnection(pid.node))
    else:
        link(pid)
        current_scheduler().deliver_internal(owner, pid, Proceed(owner))
    return pid


async def spawn_monitor_on(
    node: str,
    function: Function,
    *arguments: Any,
    name: str | None = None,
    bound: int | None = None,
    policy: Policy = "drop_new",
) -> tuple[Pid, Ref]:
    """Start a process on another node and monitor it in one step, so that ``Down`` has its exit reason however soon it
    exits. Raises the same errors as ``spawn_on``.

    Args:
        node: The name of the node, which may be this node.
        function: A function that is exported there with ``@remote``, or the name under which it is exported.
        *arguments: The positional arguments for the function.
        name: A local name under which the process is registered on that node. By default it has none.
        bound: Maximum number of messages in the process's mailbox, as for ``spawn``. Defaults to None.
        policy: What a full mailbox does: ``"drop_new"``, the default, ``"drop_old"`` or ``"refuse"``.
    Returns:
        The pid of the new process, and the ref of the monitor.
    """
    owner = current_pid()
    pid = await _spawn(node, function, arguments, owner, name, bound, policy)
    if _has_no_process(pid):
        return pid, fire_monitor(pid, NoConnection(pid.node))
    ref = monitor(pid)
    current_scheduler().deliver_internal(owner, pid, Proceed(owner))
    return pid, ref


def _spawn(
    node: str,
    function: Function,
    arguments: tuple[Any, ...],
    owner: Pid | None,
    name: str | None,
    bound: int | None,
    policy: Policy,
) -> Spawning:
    options: Options = {} if name is None else {"name": name}
    if bound is not None:
        options |= {"bound": bound, "policy": policy}
    return Spawning(node, call_node(node, SPAWN, (function_name(function), arguments, owner), options, None))


def _has_no_process(pid: Pid) -> bool:
    return pid.id == NO_PROCESS_ID
