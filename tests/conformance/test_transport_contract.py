"""Transport contract: the behaviour that every transport has.

Each test runs in memory and on sockets: tcp and ipc, with and without a cookie, with libzmq called directly and through
pyzmq, and with ``direct_ipc`` at both ends and at one.
"""

import struct
from pathlib import Path

import pytest

from tests.support.loops import on_loop
from tests.support.transport.transport_network import KINDS, RecordingNode, TransportNetwork
from zmqcluster.errors import NameInUse
from zmqcluster.native.lease_table import ACK_PREFIX_BYTES
from zmqcluster.network.transport.interface import DialEvent

HEARTBEAT = struct.Struct(">QI")
FAILED = {DialEvent.AUTH_FAILED, DialEvent.HANDSHAKE_FAILED}


@pytest.fixture(params=KINDS)
def network(request: pytest.FixtureRequest, tmp_path: Path) -> TransportNetwork:
    return TransportNetwork(request.param, tmp_path)


@on_loop
async def test_frames_of_one_dial_arrive_once_in_order_and_in_batches(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    dial = await a.dial(b.frame_endpoint).connected()
    sent = [b"%d" % number for number in range(300)]
    for frame in sent:
        while not dial.push(frame):
            dial.events.clear()
            await dial.until(DialEvent.WRITABLE)
    await network.until(lambda: len(b.frames) >= len(sent))
    assert b.frames == sent
    assert len(b.sources) == 1


@on_loop
async def test_frames_sent_one_at_a_time_are_always_taken(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    dial = await a.dial(b.frame_endpoint).connected()
    dial.established()
    for number in range(1, 101):
        assert dial.push(b"ping")
        await network.until(lambda number=number: len(b.frames) == number)
    assert dial.events == [DialEvent.CONNECTED]


@on_loop
async def test_each_dial_has_its_own_source(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    for frame in (b"one", b"two"):
        assert (await a.dial(b.frame_endpoint).connected()).push(frame)
    await network.until(lambda: len(b.frames) == 2)
    assert len(b.sources) == 2


@on_loop
async def test_dial_is_refused_while_no_node_listens_and_connects_to_the_next_one(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    endpoint = b.frame_endpoint
    await b.transport.close()
    dial = a.dial(endpoint)
    await dial.until(DialEvent.REFUSED)
    assert not dial.push(b"too early")
    successor = await network.open(b.name)
    await dial.until(DialEvent.CONNECTED)
    while not dial.push(b"hello"):
        await dial.until(DialEvent.WRITABLE)
    await network.until(lambda: successor.frames)
    assert successor.frames == [b"hello"]


@on_loop
async def test_dial_is_over_when_the_peer_closes(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    dial = await a.dial(b.frame_endpoint).connected()
    await b.transport.close()
    await dial.until(DialEvent.DISCONNECTED)
    assert not dial.push(b"too late")
    successor = await network.open(b.name)
    assert (await a.dial(b.frame_endpoint).connected()).push(b"hello")  # a new dial; the first one reports nothing more
    await network.until(lambda: successor.frames)
    assert successor.frames == [b"hello"]
    assert dial.events == [DialEvent.CONNECTED, DialEvent.DISCONNECTED]


@on_loop
async def test_reply_is_sent_over_the_connection_of_its_source(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    dial, other = await a.dial(b.frame_endpoint).connected(), await a.dial(b.frame_endpoint).connected()
    assert dial.push(b"hello")
    await network.until(lambda: b.frames)
    (source,) = b.sources
    assert b.transport.reply(source, b"go away")
    await network.until(lambda: dial.replies)
    assert (dial.replies, other.replies) == ([b"go away"], [])


@on_loop
async def test_reply_to_an_unknown_source_returns_false(network: TransportNetwork) -> None:
    a = await network.open("a")
    assert not a.transport.reply(b"\x00nobody", b"hello")


@on_loop
async def test_established_dial_sends_frames_and_reports_the_end(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    dial = await a.dial(b.frame_endpoint).connected()
    dial.established()
    assert dial.push(b"hello")
    await network.until(lambda: b.frames)
    await b.transport.close()
    await dial.until(DialEvent.DISCONNECTED)
    assert b.frames == [b"hello"]


@on_loop
async def test_full_dial_takes_no_frame_until_writable_and_loses_none(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    dial = await a.dial(b.frame_endpoint).connected()
    dial.established()
    filling = bytes(64 * 1024)
    count = 0
    while dial.push(struct.pack(">I", count) + filling):
        count += 1
    assert count > 0
    await dial.until(DialEvent.WRITABLE)
    assert dial.push(struct.pack(">I", count) + filling)
    await network.until(lambda: len(b.frames) == count + 1)
    assert [struct.unpack(">I", frame[:4])[0] for frame in b.frames] == list(range(count + 1))


@on_loop
async def test_closed_dial_reports_nothing_and_takes_no_frame(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    closed, kept = await a.dial(b.frame_endpoint).connected(), await a.dial(b.frame_endpoint).connected()
    before = list(closed.events)
    closed.close()
    closed.close()
    closed.established()
    await b.transport.close()
    await kept.until(DialEvent.DISCONNECTED)
    assert closed.events == before
    assert not closed.push(b"too late")


@on_loop
async def test_dial_closed_in_its_own_event_reports_nothing_more(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    events: list[DialEvent] = []

    def close_at_once(event: DialEvent) -> None:
        events.append(event)
        dial.close()
        network.record("a", "closed", event)

    dial = a.transport.dial(b.frame_endpoint, close_at_once, lambda frame: None)
    await network.until(lambda: events)
    kept = await a.dial(b.frame_endpoint).connected()
    await b.transport.close()
    await kept.until(DialEvent.DISCONNECTED)
    assert events == [DialEvent.CONNECTED]


async def subscribed(network: TransportNetwork) -> tuple[RecordingNode, RecordingNode]:
    """Return a node that publishes heartbeats, and one that receives them."""
    publisher, subscriber = await network.open("publisher"), await network.open("subscriber")
    subscriber.transport.subscribe(publisher.gossip_endpoint)
    subscriber.transport.subscribe(publisher.gossip_endpoint)
    publisher.transport.start_heartbeats(b"beat", 10)
    await network.until(lambda: subscriber.gossip)
    return publisher, subscriber


def heartbeats(node: RecordingNode) -> list[tuple[int, int]]:
    """Return the numbers and lags that the node received."""
    return [HEARTBEAT.unpack(frame[4:]) for frame in node.gossip if frame.startswith(b"beat")]


@on_loop
async def test_published_frames_arrive_in_order(network: TransportNetwork) -> None:
    publisher, subscriber = await subscribed(network)
    sent = [b"frame %d" % number for number in range(100)]
    for frame in sent:
        publisher.transport.publish(frame)
    await network.until(lambda: sent[-1] in subscriber.gossip)
    assert [frame for frame in subscriber.gossip if frame.startswith(b"frame")] == sent


@on_loop
async def test_selected_gossip_then_other_frames_no_longer_arrive(network: TransportNetwork) -> None:
    publisher, subscriber = await subscribed(network)
    subscriber.transport.select_gossip({b"beat", b"names"})
    for number in range(100):
        other, beats_count = b"groups %d" % number, len(heartbeats(subscriber))
        publisher.transport.publish(other)
        await network.until(lambda: len(heartbeats(subscriber)) > beats_count + 2)  # noqa: B023
        if other not in subscriber.gossip:
            break
    else:
        pytest.fail("they still arrive")
    publisher.transport.publish(b"names 1")
    await network.until(lambda: b"names 1" in subscriber.gossip)


@on_loop
async def test_heartbeats_are_numbered_without_gaps(network: TransportNetwork) -> None:
    _, subscriber = await subscribed(network)
    await network.until(lambda: len(heartbeats(subscriber)) >= 5)
    numbers = [number for number, _ in heartbeats(subscriber)]
    assert numbers == list(range(numbers[0], numbers[0] + len(numbers)))


@on_loop
async def test_lag_grows_until_the_loop_turns(network: TransportNetwork) -> None:
    publisher, subscriber = await subscribed(network)
    await network.until(lambda: heartbeats(subscriber)[-1][1] >= 100)
    lags = [lag_ms for _, lag_ms in heartbeats(subscriber)]
    assert lags == sorted(lags)
    publisher.transport.turned()
    await network.until(lambda: heartbeats(subscriber)[-1][1] < 100)


@on_loop
async def test_acks_of_heartbeats_renew_a_lease(network: TransportNetwork) -> None:
    lessee, voter = await subscribed(network)
    acks, leases = b"a" * ACK_PREFIX_BYTES, lessee.transport.leases
    assert leases is not None
    leases.renew_while_blocked(60_000)
    leases.put("names", 60_000, 1, [(acks, 0)], False)
    lessee.transport.select_acks("names", {acks: (voter.gossip_endpoint, voter.name)})

    def is_renewed() -> bool:
        number, _ = heartbeats(voter)[-1]
        voter.transport.publish(acks + number.to_bytes(8, "big"))
        return leases.renewed_ms("names") != [0]

    await network.until(is_renewed)
    lessee.transport.select_acks("names", {})


@on_loop
async def test_unsubscribed_node_receives_nothing_more(network: TransportNetwork) -> None:
    publisher, left = await subscribed(network)
    stayed = await network.open("stayed")
    stayed.transport.subscribe(publisher.gossip_endpoint)
    left.transport.unsubscribe(publisher.gossip_endpoint)
    left.transport.unsubscribe(publisher.gossip_endpoint)
    await network.until(lambda: heartbeats(stayed) and heartbeats(stayed)[-1][0] >= heartbeats(left)[-1][0] + 3)
    before = len(left.gossip)
    await network.until(lambda: heartbeats(stayed)[-1][0] >= heartbeats(left)[-1][0] + 6)
    assert len(left.gossip) == before


@on_loop
async def test_second_node_of_a_name_is_refused_and_the_first_continues(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    with pytest.raises(NameInUse, match=str(b.name)):
        await network.open(b.name)
    assert (await a.dial(b.frame_endpoint).connected()).push(b"hello")
    await network.until(lambda: b.frames)
    assert b.frames == [b"hello"]


@on_loop
async def test_name_is_free_again_after_close(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    await b.transport.close()
    await b.transport.close()
    successor = await network.open(b.name)
    assert (await a.dial(successor.frame_endpoint).connected()).push(b"hello")
    await network.until(lambda: successor.frames)
    assert (b.frames, successor.frames) == ([], [b"hello"])


@on_loop
async def test_peer_with_another_cookie_is_not_connected_and_is_reported(network: TransportNetwork) -> None:
    a, b = await network.open("a", cookie="another cookie"), await network.open("b", cookie="the right cookie")
    dial = a.dial(b.frame_endpoint)
    await network.until(lambda: dial.events and b.refused)
    assert set(dial.events) <= FAILED
    assert not dial.push(b"let me in")
    address, problem = b.refused[0]
    assert address
    assert "cookie" in problem
    assert b.frames == []


@on_loop
async def test_peer_without_a_cookie_is_not_connected(network: TransportNetwork) -> None:
    # The acceptor may not report it: that depends on which side reads the other's greeting first.
    a, b = await network.open("a", cookie=None), await network.open("b", cookie="the right cookie")
    dial = a.dial(b.endpoints.frames[0])  # without a cookie, it dials no port
    await network.until(lambda: dial.events)
    assert set(dial.events) <= FAILED
    assert not dial.push(b"let me in")
    assert b.frames == []
