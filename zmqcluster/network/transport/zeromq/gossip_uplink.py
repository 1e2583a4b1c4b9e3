"""The gossip of a peer that only dials. Nobody can subscribe to it, so it sends its frames up to the gossip ports.

    heartbeat thread ──XSUB──> the XPUB of each node ──> its heartbeat thread ──PAIR──> its loop

Invariant: the loop uses the XSUB only ``with leases``, as the SUB of heartbeat_acks.py.
"""

import asyncio
from collections.abc import Callable, Sequence

from zmqcluster.native.heartbeat import HeartbeatThread
from zmqcluster.network.transport.security.auth_mechanisms import Credentials
from zmqcluster.network.transport.zeromq.gossip_subscriptions import SUBSCRIPTION_EVENTS, GossipSubscriptions
from zmqcluster.network.transport.zeromq.heartbeat_acks import AckSocket
from zmqcluster.network.transport.zeromq.sockets import XSUB, Sockets


class GossipUplink:
    def __init__(
        self, sockets: Sockets, heartbeats: HeartbeatThread, credentials: Callable[[str, str], Sequence[Credentials]]
    ) -> None:
        self._heartbeats = heartbeats
        socket = self._socket = AckSocket(sockets.open(XSUB), heartbeats.leases)
        self._monitor = sockets.monitor(socket.socket, SUBSCRIPTION_EVENTS)
        loop = asyncio.get_running_loop()
        self.connections = GossipSubscriptions(loop, socket, self._monitor, socket.authenticate, credentials)
        heartbeats.publish_on(socket.socket)

    def close(self) -> None:
        self._heartbeats.publish_on(None)
        self.connections.close()
        self._monitor.close()
        self._socket.close()
