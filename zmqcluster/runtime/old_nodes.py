"""Search for nodes of a release that is too old to join this one.

    nodes that the topologies find, and their peers    this node dials them anyway, and its handshake refuses them
    other nodes of this host and user                  a probe sends HELLO, reads the WELCOME, and declines it

The probe has sockets of its own and opens no session, so it joins no other cluster, and works for a node without a
name. A node that has another cookie or cluster name, or does not answer, is not found.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import closing, suppress

from zmqcluster.errors import ClusterError, DecodeError
from zmqcluster.ids import NodeName
from zmqcluster.native.frame_io import CallableFrameReceiver
from zmqcluster.protocol.session.handshake import (
    ENDED,
    HIDDEN,
    INDEXES,
    REQUIRED,
    Hello,
    NodeDescription,
    Refused,
    Welcome,
    is_too_old,
)
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.node_identity import new_incarnation
from zmqcluster.transport.interface import DialEvent, Transport
from zmqcluster.transport.node_entry import NodeEntry, list_entries
from zmqcluster.transport.security.cookie import find_keyring
from zmqcluster.wire.control_messages import decode_control, encode_control

__all__ = ["find_old_nodes", "members_of_0_2"]

STEP_S, SEARCH_S_MAX = 0.1, 3.0  # of each of the two searches
QUIET_STEPS = 3  # without an attempt to connect: a peer names its neighbours after its own handshake
EPOCH = 1


def members_of_0_2(node: Node) -> list[str]:
    """Return the connected nodes of release 0.2, without clients. They may join, but know no feature that is newer."""
    up = node.links.up if node.links else {}
    old = [name for name, described in up.items() if INDEXES not in described.capabilities]
    return old and [name for name in node.nodes_without_clients() if name in old]


async def find_old_nodes(node: Node) -> list[str]:
    """Return the names of those that are found within a few seconds."""
    old = await _refused_by(node)
    if not old and not node.scheduler.virtual:
        with suppress(OSError, ClusterError):  # such as without a usable run directory, in which no node is listed
            old = await _on_this_host(node)
    return sorted(old)


async def _refused_by(node: Node) -> list[str]:
    if node.links is None:
        return []
    quiet_count = 0
    for _ in range(round(SEARCH_S_MAX / STEP_S)):
        await asyncio.sleep(STEP_S)
        if old := [name for name, problem in node.links.problems.items() if is_too_old(problem)]:
            return old
        peers = node.links.peers.except_for({*node.links.up, *node.links.problems})
        has_searched = all(getattr(topology, "has_searched", True) for topology in node.topologies)
        quiet_count = quiet_count + 1 if has_searched and all(peer.is_idle for peer in peers) else 0
        if quiet_count == QUIET_STEPS:
            break
    return []


async def _on_this_host(node: Node) -> list[str]:
    known = {node.name, *node.nodes("connected")}
    entries = [entry for entry in list_entries() if entry.is_alive and entry.name not in known]
    if not entries:
        return []
    name, incarnation = NodeName.parse(f"upgrade-{os.getpid()}@127.0.0.1"), new_incarnation()
    transport = node.transport_type(
        name, cookie=find_keyring(node.keyring), encryption=node.encryption, incarnation=incarnation, any_port=True
    )
    probe = Probe(transport)
    try:
        at = await transport.open(probe)
        own = NodeDescription(
            name, incarnation, node.cluster, capabilities=(HIDDEN, *REQUIRED), endpoints=at.frames, gossip=at.gossip
        )
        answers = await asyncio.gather(*(probe.describe(entry, own) for entry in entries))
    finally:
        await transport.close()
    return [each.name for each in answers if each is not None and not set(REQUIRED) <= set(each.capabilities)]


class Probe:
    """The ``Handler`` of a transport that only asks nodes for their descriptions."""

    def __init__(self, transport: Transport) -> None:
        self.frame_receiver = CallableFrameReceiver(self._on_frame)
        self._transport = transport
        self._answers: dict[str, asyncio.Future[NodeDescription | None]] = {}

    async def describe(self, entry: NodeEntry, own: NodeDescription) -> NodeDescription | None:
        """Return None if the node refuses the probe, or does not answer."""

        def on_event(event: DialEvent) -> None:
            if event is DialEvent.CONNECTED:
                dial.frame_sender.push_bytes(encode_control(Hello(own, entry.name, EPOCH, 1)))
            elif event is not DialEvent.WRITABLE:
                self._settle(entry.name, None)

        if (endpoint := self._transport.usable_endpoint(entry.endpoints)) is None:
            return None
        answer = self._answers[entry.name] = asyncio.get_running_loop().create_future()
        dial = self._transport.dial(endpoint, on_event, lambda _refusal: self._settle(entry.name, None), entry.name)
        with closing(dial):
            await asyncio.wait([answer], timeout=SEARCH_S_MAX)
        return answer.result() if answer.done() else None

    def _on_frame(self, source: bytes, frame: bytes) -> None:
        with suppress(DecodeError):
            if self._transport.admits(source, frame) and isinstance(welcome := decode_control(frame), Welcome):
                self._transport.reply(source, encode_control(Refused(welcome.epoch, ENDED)))
                self._settle(welcome.node.name, welcome.node)

    def _settle(self, name: str, description: NodeDescription | None) -> None:
        if name in self._answers and not self._answers[name].done():
            self._answers[name].set_result(description)

    def on_gossip(self, frame: bytes) -> None:
        """Do nothing: it subscribes to nobody."""

    def on_datagram(self, datagram: bytes, source: str) -> None:
        """Do nothing: it has no peer that could probe it."""

    on_datagram_threadsafe = on_datagram

    def on_refused(self, address: str, problem: str) -> None:
        """Do nothing: ``describe`` then gets no answer."""
