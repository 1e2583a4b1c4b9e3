"""A bound endpoint: it accepts the connections of peers, and gives them to its relay."""

import asyncio
import socket
from contextlib import ExitStack
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.support.system.sockets import has_no_listener
from zmqcluster.tools.gateway.addresses import IpcAddress, TcpAddress, parse_address
from zmqcluster.tools.gateway.relay import Relay

ACCEPT_RETRY_S = 0.1


class GatewayListener:
    """Binds ``endpoint`` at once, and ``stack`` closes it. Raises ConfigError."""

    def __init__(self, endpoint: str, has_curve: bool, stack: ExitStack) -> None:
        address = parse_address(endpoint, has_curve)
        try:
            if isinstance(address, IpcAddress):
                self._socket = _bind_ipc(address.path, stack)
            else:
                self._socket = stack.enter_context(_bind_tcp(address))
            self._socket.listen(socket.SOMAXCONN)
        except OSError as error:
            raise ConfigError(f"{endpoint} cannot be bound: {error.strerror or error}") from None
        self._socket.setblocking(False)
        self.endpoint = _endpoint_of(self._socket)

    async def run(self, relay: Relay, tasks: asyncio.TaskGroup) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                outer, address = await loop.sock_accept(self._socket)
                await relay.admit(outer, address, tasks)
            except OSError as error:
                relay.counts.add("overloaded", f"a connection was not accepted: {error}")
                await asyncio.sleep(ACCEPT_RETRY_S)
            await asyncio.sleep(0)


def _endpoint_of(listener: socket.socket) -> str:
    address = listener.getsockname()
    if listener.family == socket.AF_UNIX:
        return f"ipc://{address}"
    host, port = address[:2]
    if listener.family == socket.AF_INET6:
        return f"tcp://[{host}]:{port}"
    return f"tcp://{host}:{port}"


def _bind_tcp(address: TcpAddress) -> socket.socket:
    if ":" in address.host:
        return socket.create_server((address.host, address.port), family=socket.AF_INET6)
    return socket.create_server((address.host, address.port))


def _bind_ipc(name: str, stack: ExitStack) -> socket.socket:
    path = Path(name)
    if path.is_socket() and _is_stale(name):
        path.unlink(missing_ok=True)
    listener = stack.enter_context(socket.socket(socket.AF_UNIX))
    listener.bind(name)
    stack.callback(path.unlink, missing_ok=True)
    return listener


def _is_stale(name: str) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        return has_no_listener(name, probe.connect_ex(name))
