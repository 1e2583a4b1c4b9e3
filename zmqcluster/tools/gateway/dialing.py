"""A ``connect:`` endpoint: it keeps one connection to a peer that binds, and gives it to its relay.

ZeroMQ's protocol does not depend on who has connected, so the relay treats this connection like an accepted one.
"""

import asyncio
import errno
import os
import socket
from contextlib import ExitStack, suppress

from zmqcluster.errors import ConfigError
from zmqcluster.support.host_lookup import look_up
from zmqcluster.support.system.sockets import SOCKET_PATH_BYTES_MAX, set_keepalive_times
from zmqcluster.tools.gateway.addresses import IpcAddress, parse_address
from zmqcluster.tools.gateway.relay import Relay

RECONNECT_S = 0.1  # ZeroMQ's default
CONNECT_S_MAX = 3.0


class Dialer:
    """Raises ConfigError for an invalid ``endpoint``, but not for a peer that is absent."""

    def __init__(self, endpoint: str, has_curve: bool) -> None:
        self.endpoint = endpoint
        self._address = parse_address(endpoint, has_curve)
        if isinstance(self._address, IpcAddress) and len(os.fsencode(self._address.path)) > SOCKET_PATH_BYTES_MAX:
            limit = f"a socket's has at most {SOCKET_PATH_BYTES_MAX} bytes"
            raise ConfigError(f"the path of {endpoint} is too long: {limit}")

    async def run(self, relay: Relay, tasks: asyncio.TaskGroup) -> None:
        """Connect again whenever the connection has ended. An outage counts once; each new cause is reported."""
        reported_cause = None
        while True:
            try:
                outer, address = await self._connect()
                await relay.admit(outer, address, tasks)
            except OSError as error:
                cause = _cause_of(error)
                detail = f"{cause}. The gateway keeps trying"
                if reported_cause is None:
                    relay.counts.add("unreachable", detail)
                elif cause != reported_cause:
                    relay.counts.note("unreachable", detail)
                reported_cause = cause
            else:
                if reported_cause is not None:
                    relay.counts.note("connected", "the peer is reachable now")
                reported_cause = None
                await relay.wait_for_connections()
            await asyncio.sleep(RECONNECT_S)

    async def _connect(self) -> tuple[socket.socket, str | tuple[str, int]]:
        """Return a connection and the address of its peer. Raises OSError."""
        if isinstance(self._address, IpcAddress):
            return _connect_ipc(self._address.path), self._address.path
        *preferred, last = [(host, self._address.port) for host in await look_up(self._address.host)]
        for address in preferred:
            with suppress(OSError):  # the error of the last address is reported
                return await _connect_tcp(address), address
        return await _connect_tcp(last), last


def _connect_ipc(path: str) -> socket.socket:
    with ExitStack() as stack:
        outer = stack.enter_context(socket.socket(socket.AF_UNIX))
        outer.setblocking(False)
        outer.connect(path)  # it succeeds or fails at once
        stack.pop_all()
    return outer


async def _connect_tcp(address: tuple[str, int]) -> socket.socket:
    host, _ = address
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with ExitStack() as stack:
        outer = stack.enter_context(socket.socket(family))
        outer.setblocking(False)
        outer.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # the peer can bind a port that this has used
        # A gateway that only receives would otherwise not notice for hours that the peer's host has restarted.
        set_keepalive_times(outer, idle_s=10, interval_s=5, probes_count=12)
        async with asyncio.timeout(CONNECT_S_MAX):
            await asyncio.get_running_loop().sock_connect(outer, address)
        if outer.getsockname() == outer.getpeername():  # nobody listens, and the kernel chose that port for this end
            raise OSError(errno.ECONNREFUSED, "connected to itself")
        stack.pop_all()
    return outer


def _cause_of(error: OSError) -> str:
    if isinstance(error, TimeoutError):
        return "The peer's host does not answer"
    if isinstance(error, socket.gaierror) or error.errno is None:
        return f"The host name cannot be resolved: {error.strerror or error}"
    return os.strerror(error.errno)  # asyncio's own text omits the cause
