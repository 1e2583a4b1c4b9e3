"""Runs the endpoints of a gateway until Ctrl-C or SIGTERM, and then stops them gracefully."""

import asyncio
import resource
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field

from zmqcluster.bus.asynchronous import AsyncBus
from zmqcluster.errors import UsageError
from zmqcluster.network.transport.run_directory import TEMPORARY_DIRECTORY
from zmqcluster.network.transport.zeromq.sockets import PUB, PULL, ROUTER, SUB, GatewaySockets
from zmqcluster.tools.gateway.bridges import Bridge, GatewayRequests, GatewaySettings, Inbound, Outbound
from zmqcluster.tools.gateway.counts import Counts
from zmqcluster.tools.gateway.endpoints import Dialer, GatewayListener
from zmqcluster.tools.gateway.relay import Relay, RelayLimits
from zmqcluster.tools.gateway.sockets import AsyncSocket
from zmqcluster.values.plain import IS_EXPORTING

CONNECTIONS_MAX = 1_024  # of an endpoint
DESCRIPTORS_PER_CONNECTION = 4  # three, and a reserve for the node
OVERSIZE_FACTOR = 4  # a frame up to so many times the limit is refused alone; a longer one ends its connection
REPORT_S = 1.0
STOP_S_MAX = 20.0  # in addition to the timeout of requests


@dataclass(frozen=True, slots=True)
class EndpointKind:
    bridge: type[Bridge]
    socket_type: int
    peers: str


KINDS = {
    "out": EndpointKind(Outbound, PUB, "SUB"),
    "in": EndpointKind(Inbound, PULL, "PUSH (a PUB needs --in-pub)"),
    "in-pub": EndpointKind(Inbound, SUB, "PUB"),
    "requests": EndpointKind(GatewayRequests, ROUTER, "REQ or DEALER"),
}


@dataclass(frozen=True, slots=True)
class GatewayEndpoint:
    option: str  # a key of KINDS
    source: GatewayListener | Dialer  # of its connections
    pattern: str
    counts: Counts = field(default_factory=Counts)

    @property
    def address(self) -> str:
        return self.source.endpoint


class Gateway:
    """``report`` receives lines for the operator."""

    def __init__(
        self,
        bus: AsyncBus,
        endpoints: Sequence[GatewayEndpoint],
        settings: GatewaySettings,
        report: Callable[[str], None],
    ) -> None:
        self._bus = bus
        self._endpoints = endpoints
        self._settings = settings
        self._report = report
        self._stopping = asyncio.Event()
        self._inputs_finished = asyncio.Barrier(len(endpoints))

    async def run(self) -> None:
        IS_EXPORTING.set(True)
        try:
            async with self._bus:
                with (
                    tempfile.TemporaryDirectory(prefix="zmqcluster-gateway-", dir=TEMPORARY_DIRECTORY) as folder,
                    closing(GatewaySockets()) as sockets,
                    closing(AsyncSocket(sockets.zap())) as zap,
                ):
                    await self._serve_all(sockets, zap, folder)
        except BaseExceptionGroup as errors:
            raise errors.exceptions[0] from None
        finally:
            self._report_problems()

    async def _serve_all(self, sockets: GatewaySockets, zap: AsyncSocket, folder: str) -> None:
        async with asyncio.TaskGroup() as tasks:
            background = [tasks.create_task(self._keep_reporting())]
            if self._settings.curve is not None:
                background.append(tasks.create_task(self._settings.curve.authenticate(zap)))
            serving = []
            for number, endpoint in enumerate(self._endpoints):
                serving.append(tasks.create_task(self._serve(endpoint, sockets, f"{folder}/{number}", tasks)))
            await self._bus.wait()
            self._stopping.set()
            _, unfinished = await asyncio.wait(serving, timeout=STOP_S_MAX + self._settings.timeout_s)
            if unfinished:
                raise UsageError("the gateway could not send all accepted messages in time; the rest is lost")
            for task in background:
                task.cancel()

    async def _serve(
        self, endpoint: GatewayEndpoint, sockets: GatewaySockets, path: str, tasks: asyncio.TaskGroup
    ) -> None:
        kind = KINDS[endpoint.option]
        secret_key = None
        if self._settings.curve is not None:
            secret_key = self._settings.curve.secret_key
        frame_bytes_max = OVERSIZE_FACTOR * self._settings.format.bytes_max
        bound = sockets.bind(kind.socket_type, path, frame_bytes_max, secret_key)
        if kind.socket_type == SUB and self._may_loop():
            sockets.subscribe(bound, self._settings.probes.add(endpoint.pattern))
        limits = RelayLimits(
            self._connections_max(), frame_bytes_max, needs_curve=secret_key is not None, peers=kind.peers
        )
        with ExitStack() as stack:
            failures = stack.enter_context(closing(AsyncSocket(sockets.failed_handshakes(bound))))
            messages = stack.enter_context(closing(AsyncSocket(bound)))
            relay = Relay(messages, path, limits, endpoint.counts)
            bridge = kind.bridge(self._bus, messages, relay, endpoint.pattern, self._settings)
            await bridge.start(tasks)
            stack.callback(tasks.create_task(self._count_handshakes(endpoint, failures)).cancel)
            admitting = tasks.create_task(endpoint.source.run(relay, tasks))
            self._report(f"--{endpoint.option} {endpoint.address} is ready for {endpoint.pattern!r}")
            await self._stopping.wait()
            admitting.cancel()
            await bridge.finish_input()
            await self._inputs_finished.wait()  # SUBs also get what this gateway has just published
            await bridge.finish_output()
        await relay.wait_closed()

    def _may_loop(self) -> bool:
        """A message with a sequence number cannot: as input, it has a frame too many."""
        return not self._settings.has_sequence and any(each.option == "out" for each in self._endpoints)

    def _connections_max(self) -> int:
        descriptors_max, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        if descriptors_max == resource.RLIM_INFINITY:
            return CONNECTIONS_MAX
        return min(CONNECTIONS_MAX, descriptors_max // DESCRIPTORS_PER_CONNECTION // len(self._endpoints))

    async def _count_handshakes(self, endpoint: GatewayEndpoint, failures: AsyncSocket) -> None:
        security = "without CURVE"
        if self._settings.curve is not None:
            security = "with the gateway's public key and a certificate in --curve-clients"
        detail = f"a peer was not admitted: it must be a {KINDS[endpoint.option].peers}, {security}"
        while True:
            events = await failures.receive()
            endpoint.counts.add("handshake", detail, len(events))

    async def _keep_reporting(self) -> None:
        while True:
            await asyncio.sleep(REPORT_S)
            self._report_problems()

    def _report_problems(self) -> None:
        for endpoint in self._endpoints:
            for line in endpoint.counts.take_news():
                self._report(f"--{endpoint.option} {endpoint.address}: {line}")
