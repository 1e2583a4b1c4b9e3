"""Revocation of a cookie: when it leaves the keyring, the node disconnects the peers that have no accepted cookie.

After a rotation, every older session was opened with the removed cookie. Closing them all would cause failovers and
lose messages, so the node asks each peer for the ids of its cookies. The answer is trusted: a connected peer controls
the cluster, and could also read the new cookie.
"""

import asyncio
import logging

from zmqcluster.core import Scheduler
from zmqcluster.errors import ClusterError
from zmqcluster.network.protocol.session.nodedown_reasons import DISCONNECT
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.remote.service import CALL, node_pid

log = logging.getLogger("zmqcluster.node")

KEYRING_STEP = "zmqcluster.keyring"  # the exported function of cluster/keyring.py
TIMEOUT_S = 10.0
RETRY_S = 1.0


def watch_for_removals(keyring: Keyring, scheduler: Scheduler, connections: PeerConnections) -> None:
    """Check the peers after each removal of a cookie, until the node has stopped."""
    known = set(keyring.ids())

    def on_change() -> None:
        nonlocal known
        has_lost_cookie = not known <= set(keyring.ids())
        known = set(keyring.ids())
        if has_lost_cookie:
            for peer in sorted(connections.up):
                scheduler.spawn(_check_peer(peer, keyring, scheduler, connections))

    shutdown_plan(scheduler).after_leaving.append(keyring.watch(on_change))


async def _check_peer(peer: str, keyring: Keyring, scheduler: Scheduler, connections: PeerConnections) -> None:
    """A peer that is too busy to answer is asked again, because it may have the new cookie."""
    while peer in connections.up:
        try:
            ids = await scheduler.call(node_pid(peer), (KEYRING_STEP, ("ids", b"")), TIMEOUT_S, CALL, {})
        except ClusterError:
            await asyncio.sleep(RETRY_S)
            continue
        if not any(key.id in ids for key in keyring.keys_for(peer)):
            log.warning("%s is disconnected, because it has only a cookie that was removed", peer)
            connections.disconnect(peer, DISCONNECT)
        return
