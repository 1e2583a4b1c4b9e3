"""A *bridge* carries the messages of one endpoint between its ZeroMQ socket and the Bus."""

import asyncio
from dataclasses import dataclass, field

from zmqcluster.bus.asynchronous import AsyncBus
from zmqcluster.tools.gateway.async_socket import AsyncSocket
from zmqcluster.tools.gateway.curve import Curve
from zmqcluster.tools.gateway.formats import Format
from zmqcluster.tools.gateway.frames import Framing
from zmqcluster.tools.gateway.loops import LoopProbes
from zmqcluster.tools.gateway.relay import Relay


@dataclass(frozen=True, slots=True)
class GatewaySettings:
    """What applies to all endpoints."""

    format: Format
    framing: Framing
    curve: Curve | None
    has_sequence: bool
    timeout_s: float
    replay_s: float
    probes: LoopProbes = field(default_factory=LoopProbes)


class Bridge:
    """Base class. Only names that match ``pattern`` pass."""

    def __init__(
        self, bus: AsyncBus, socket: AsyncSocket, relay: Relay, pattern: str, settings: GatewaySettings
    ) -> None:
        self._bus = bus
        self._socket = socket
        self._relay = relay
        self._counts = relay.counts
        self._pattern = pattern
        self._settings = settings
        self._format = settings.format
        self._framing = settings.framing

    async def start(self, tasks: asyncio.TaskGroup) -> None:
        raise NotImplementedError

    async def finish_input(self) -> None:
        """The first step of a stop: give the Bus what was accepted from peers."""

    async def finish_output(self) -> None:
        """The second step: give the socket what is due to peers."""
