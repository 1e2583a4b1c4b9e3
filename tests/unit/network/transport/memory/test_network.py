"""The memory transport: order, windows, refusals, network cuts, crashes and gossip."""

from collections.abc import Iterator

import pytest

from zmqcluster.native.frame_io import CallableFrameReceiver
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.network.transport.memory.dial import MemoryDial
from zmqcluster.network.transport.memory.network import MemoryNetwork, MemoryTransport
from zmqcluster.network.transport.memory.pipe import NoFaults
from zmqcluster.testing.virtual_loop import VirtualLoop

A, B, C = "a@10.0.0.1:7100", "b@10.0.0.2:7100", "c@10.0.0.3:7100"
CONNECTED, DISCONNECTED, REFUSED, WRITABLE = (
    DialEvent.CONNECTED,
    DialEvent.DISCONNECTED,
    DialEvent.REFUSED,
    DialEvent.WRITABLE,
)


class SetFaults(NoFaults):
    """Faults that a test sets."""

    def __init__(self) -> None:
        self.cuts: set[tuple[str, str]] = set()
        self.latencies_ms: list[float] = []
        self.lost_gossip = 0
        self.outlives = True
        self.gives_up: float | None = None
        self.keeps = 0

    def passes(self, source: str, target: str) -> bool:
        return (source, target) not in self.cuts

    def latency_ms(self, source: str, target: str) -> float:
        return self.latencies_ms.pop(0) if self.latencies_ms else 1.0

    def gossip_ms(self, source: str, target: str) -> float | None:
        self.lost_gossip -= 1
        return None if self.lost_gossip >= 0 else self.latency_ms(source, target)

    def notice_ms(self) -> float:
        return 50.0

    def outlives_cut(self) -> bool:
        return self.outlives

    def gives_up_ms(self) -> float | None:
        return self.gives_up

    def kept(self, frames: int) -> int:
        return min(frames, self.keeps)


class RecordingNode:
    """A handler that records what its transport reports."""

    def __init__(self, world: World, name: str, cookie: bytes) -> None:
        self.transport: MemoryTransport = world.network.transport(name, cookie=cookie)
        self.frames: list[bytes] = []
        self.sources: list[bytes] = []
        self.batches = 0
        self.gossip: list[bytes] = []
        self.refused: list[tuple[str, str]] = []
        self.frame_receiver = CallableFrameReceiver(self._feed, end=self._end)

    def _feed(self, source: bytes, frame: bytes) -> None:
        self.frames.append(frame)
        self.sources.append(source)

    def _end(self) -> None:
        self.batches += 1

    def on_datagram(self, datagram: bytes, source: str) -> None: ...

    def on_datagram_threadsafe(self, datagram: bytes, source: str) -> None: ...

    def on_gossip(self, frame: bytes) -> None:
        self.gossip.append(frame)

    def on_refused(self, address: str, problem: str) -> None:
        self.refused.append((address, problem))

    def dial(self, peer: RecordingNode) -> RecordingDial:
        return RecordingDial(self, peer.transport.endpoint)


class RecordingDial:
    """A dial with its events and replies."""

    def __init__(self, node: RecordingNode, endpoint: str) -> None:
        self.events: list[DialEvent] = []
        self.replies: list[bytes] = []
        self.dial: MemoryDial = node.transport.dial(endpoint, self.events.append, self.replies.append)
        self.push = self.dial.frame_sender.push_bytes


class World:
    """A memory network on a virtual clock."""

    def __init__(self) -> None:
        self.loop = VirtualLoop()
        self.faults = SetFaults()
        self.network = MemoryNetwork(self.loop, self.faults, window_frames=4)

    def node(self, name: str, cookie: bytes = b"") -> RecordingNode:
        node = RecordingNode(self, name, cookie)
        self.loop.run(node.transport.open(node))
        return node

    def cut(self, *routes: tuple[str, str]) -> None:
        """Let no packet pass on these routes, and let them pass on all others."""
        self.faults.cuts = set(routes)
        self.network.routes_changed()


@pytest.fixture
def world() -> Iterator[World]:
    world = World()
    yield world
    world.loop.close()


def numbered(count: int) -> list[bytes]:
    return [b"%d" % number for number in range(count)]


def connected(world: World) -> tuple[RecordingNode, RecordingNode, RecordingDial]:
    a, b = world.node(A), world.node(B)
    dial = a.dial(b)
    world.loop.run_ms(5)
    assert dial.events == [CONNECTED]
    return a, b, dial


def test_frames_when_delays_differ_then_they_arrive_in_order(world: World) -> None:
    _, b, dial = connected(world)
    world.faults.latencies_ms = [9, 1, 5]
    assert all(dial.push(frame) for frame in numbered(3))
    world.loop.run_ms(8)
    assert b.frames == []
    world.loop.run_ms(2)
    assert (b.frames, b.batches) == (numbered(3), 1)


def test_push_before_connected_then_false_and_writable_follows(world: World) -> None:
    a, b = world.node(A), world.node(B)
    dial = a.dial(b)
    assert not dial.push(b"early")
    world.loop.run_ms(5)
    assert (dial.events, b.frames) == ([CONNECTED, WRITABLE], [])


def test_close_of_a_dial_then_frames_in_flight_arrive_and_no_event_follows(world: World) -> None:
    _, b, dial = connected(world)
    dial.push(b"last")
    dial.dial.close(), dial.dial.close()
    assert not dial.push(b"after")
    world.loop.run_ms(200)
    assert (b.frames, dial.events) == ([b"last"], [CONNECTED])
    assert not b.transport.reply(b.sources[0], b"x")


# --- cuts


def test_cut_when_it_lasts_then_no_frame_and_no_event(world: World) -> None:
    a, b, dial = connected(world)
    world.cut((A, B), (B, A))
    unconnected = a.dial(b)
    assert dial.push(b"held")
    world.loop.run_ms(10_000)
    assert (b.frames, dial.events, unconnected.events) == ([], [CONNECTED], [])


def test_heal_when_the_connection_outlives_the_cut_then_held_frames_arrive(world: World) -> None:
    _, b, dial = connected(world)
    world.cut((A, B), (B, A))
    dial.push(b"held")
    world.loop.run_ms(1000)
    world.cut()
    world.loop.run_ms(49)
    assert b.frames == []
    world.loop.run_ms(2)
    assert (b.frames, dial.events) == ([b"held"], [CONNECTED])


def test_heal_when_the_connection_broke_then_disconnected_and_a_new_dial_succeeds(world: World) -> None:
    a, b, dial = connected(world)
    world.faults.outlives = False
    world.cut((A, B), (B, A))
    dial.push(b"lost")
    unconnected = a.dial(b)
    world.loop.run_ms(1000)
    world.cut()
    dial.push(b"lost too")
    world.loop.run_ms(200)
    assert (b.frames, dial.events, unconnected.events) == ([], [CONNECTED, DISCONNECTED], [CONNECTED])


def test_cut_when_the_kernel_times_out_then_disconnected_before_the_heal(world: World) -> None:
    _, b, dial = connected(world)
    world.faults.gives_up = 300
    world.cut((A, B), (B, A))
    world.loop.run_ms(299)
    assert dial.events == [CONNECTED]
    world.loop.run_ms(2)
    assert dial.events == [CONNECTED, DISCONNECTED]
    world.cut()
    world.loop.run_ms(500)
    assert (b.frames, dial.events) == ([], [CONNECTED, DISCONNECTED])


def test_cut_disconnects_only_the_dial_with_unacknowledged_frames(world: World) -> None:
    world.network.unacked_ms_max = 500
    a, b, dial = connected(world)
    idle = a.dial(b)
    world.loop.run_ms(5)
    world.cut((B, A))
    world.loop.run_ms(1000)
    dial.push(b"1")
    world.loop.run_ms(499)
    assert dial.events == [CONNECTED]
    world.loop.run_ms(2)
    assert (dial.events, idle.events, b.frames) == ([CONNECTED, DISCONNECTED], [CONNECTED], [b"1"])


def test_cut_when_it_heals_in_time_then_frames_are_acknowledged(world: World) -> None:
    world.network.unacked_ms_max = 500
    _, b, dial = connected(world)
    dial.push(b"1")
    world.cut((A, B))
    world.loop.run_ms(400)
    world.cut()
    world.loop.run_ms(1000)
    assert (dial.events, b.frames) == ([CONNECTED], [b"1"])


def test_lost_acks_then_frames_arrive_until_the_window_is_full(world: World) -> None:
    _, b, dial = connected(world)
    world.cut((B, A))
    for frame in numbered(3):
        dial.push(frame)
    world.loop.run_ms(100)
    assert b.frames == numbered(3)
    assert [dial.push(b"3"), dial.push(b"4")] == [True, False]
    world.loop.run_ms(100)
    assert dial.events == [CONNECTED]
    world.cut()
    world.loop.run_ms(100)
    assert (b.frames, dial.events) == (numbered(4), [CONNECTED, WRITABLE])


def test_cut_when_the_dial_was_closed_then_its_frames_arrive_after_the_heal(world: World) -> None:
    _, b, dial = connected(world)
    world.cut((A, B))
    dial.push(b"stale")
    dial.dial.close()
    world.loop.run_ms(1000)
    world.cut()
    world.loop.run_ms(60)
    assert b.frames == [b"stale"]


def test_reset_then_disconnected_and_frames_in_flight_are_lost(world: World) -> None:
    a, b, dial = connected(world)
    back = b.dial(a)
    world.loop.run_ms(5)
    dial.push(b"lost")
    world.network.reset(A, B)
    world.loop.run_ms(5)
    assert (dial.events, back.events, b.frames) == ([CONNECTED, DISCONNECTED], [CONNECTED], [])
    assert len(world.network.connections) == 1


def test_reset_when_a_cut_heals_at_the_same_time_then_still_disconnected(world: World) -> None:
    _, _, dial = connected(world)
    world.cut((A, B))
    world.network.reset(A, B)
    world.cut()
    world.loop.run_ms(60)
    assert dial.events == [CONNECTED, DISCONNECTED]


# --- crashes and stalls


def test_crash_of_the_acceptor_then_disconnected_at_once(world: World) -> None:
    _, b, dial = connected(world)
    dial.push(b"lost")
    world.network.crash(B)
    world.loop.run_ms(200)
    assert (b.frames, dial.events) == ([], [CONNECTED, DISCONNECTED])


def test_crash_behind_a_cut_then_disconnected_only_after_the_heal(world: World) -> None:
    a, _, dial = connected(world)
    world.cut((A, B), (B, A))
    world.network.crash(B)
    world.loop.run_ms(1000)
    assert dial.events == [CONNECTED]
    world.cut()
    world.loop.run_ms(60)
    assert dial.events == [CONNECTED, DISCONNECTED]
    assert world.network.connections == {}
    again = a.dial(world.node(B))
    world.loop.run_ms(5)
    assert again.events == [CONNECTED]


def test_crash_of_the_dialler_then_a_prefix_of_its_frames_arrives(world: World) -> None:
    _, b, dial = connected(world)
    world.faults.keeps = 2
    for frame in numbered(4):
        dial.push(frame)
    world.network.crash(A)
    assert not dial.push(b"never")
    world.loop.run_ms(200)
    assert (b.frames, dial.events) == (numbered(2), [CONNECTED])
    assert world.network.connections == {}


def test_stall_then_no_heartbeats_and_no_handshakes_until_it_resumes(world: World) -> None:
    a, b = world.node(A), world.node(B)
    a.transport.subscribe(b.transport.gossip)
    world.loop.run_ms(5)
    b.transport.start_heartbeats(b"beat", 10)
    world.loop.run_ms(25)
    assert len(a.gossip) == 3
    world.network.stall(B)
    dial = a.dial(b)
    world.loop.run_ms(1000)
    assert (dial.events, len(a.gossip)) == ([], 3)
    world.network.resume(B)
    world.loop.run_ms(200)
    assert dial.events == [CONNECTED] and len(a.gossip) > 10


# --- gossip


def test_gossip_when_published_then_only_subscribers_receive_it_in_order(world: World) -> None:
    a, b, c = world.node(A), world.node(B), world.node(C)
    a.transport.subscribe(b.transport.gossip), a.transport.subscribe(b.transport.gossip)
    b.transport.publish(b"too early")
    world.loop.run_ms(5)
    world.faults.latencies_ms = [5, 1]
    b.transport.publish(b"one"), b.transport.publish(b"two")
    world.loop.run_ms(10)
    assert (a.gossip, b.gossip, c.gossip) == ([b"one", b"two"], [], [])
    a.transport.unsubscribe(b.transport.gossip)
    b.transport.publish(b"three")
    world.loop.run_ms(10)
    assert a.gossip == [b"one", b"two"]


def test_gossip_when_lost_or_cut_then_it_never_arrives(world: World) -> None:
    a, b = world.node(A), world.node(B)
    a.transport.subscribe(b.transport.gossip)
    world.loop.run_ms(5)
    world.faults.lost_gossip = 1
    b.transport.publish(b"lost"), b.transport.publish(b"one")
    world.cut((A, B))
    b.transport.publish(b"two")
    world.cut((B, A))
    b.transport.publish(b"cut")
    world.cut()
    b.transport.publish(b"silent for a while")
    world.loop.run_ms(60)
    b.transport.publish(b"three")
    world.loop.run_ms(60)
    assert a.gossip == [b"one", b"two", b"three"]


def test_gossip_when_the_publisher_restarts_then_the_new_one_is_received(world: World) -> None:
    a, b = world.node(A), world.node(B)
    a.transport.subscribe(b.transport.gossip)
    world.network.crash(B)
    b.transport.publish(b"after the crash")
    successor = world.node(B)
    world.loop.run_ms(150)
    successor.transport.publish(b"hello")
    world.loop.run_ms(5)
    assert a.gossip == [b"hello"]
