"""ITEMS and CREDIT between two schedulers: malformed ones, and a connection that is full."""

import itertools
import struct

import pytest

from tests.support.native.scheduler_network import SchedulerNetwork
from tests.support.native.stream_ends import StreamEnds
from zmqcluster.core import STREAM_ITEMS_MAX
from zmqcluster.errors import DecodeError
from zmqcluster.support.constants import BUFFER_BYTES_MAX

ITEMS, CREDIT = b"\x13", b"\x14"
CALL = b"\x01"  # the number of the stream's call


@pytest.fixture
def network():
    network = SchedulerNetwork("a", "b")
    network.connect("a", "b")
    yield network
    network.close()
    assert network.problems == []


@pytest.fixture
def made():
    return []


@pytest.fixture
def stream(network, made):
    async def count():
        for number in itertools.count():
            made.append(number)
            yield number

    return StreamEnds(network, count())


def inject(network, sender, receiver, envelope):
    """Append an envelope to the next frame."""
    network[sender].deliver(("nobody", receiver), None)
    network.turn()
    frames = network.wires[sender, receiver].frames
    frames[-1] += struct.pack(">I", len(envelope)) + envelope
    network.deliver(sender, receiver, [frames.pop()])
    network.wires[receiver, sender].frames.clear()  # their acknowledgements would count that envelope


@pytest.mark.parametrize(
    "content",
    [b"", b"\x00\x05ab", b"\x00\xff", b"\x00" + b"\xff" * 9 + b"\x01", b"\x00" + b"\x01\x07" * (STREAM_ITEMS_MAX + 1)],
    ids=["no state", "short item", "short length", "huge length", "beyond the window"],
)
def test_malformed_items_end_their_stream_with_an_error(network, stream, content):
    inject(network, "b", "a", ITEMS + CALL + content)
    network.turn()
    with pytest.raises(DecodeError):
        stream.request.result()
    assert len(network.hooks["a"].named("on_undecodable")) == 1
    assert network.connection("a", "b").state == "up"


@pytest.mark.parametrize("content", [b"", b"\x00", b"\x00\x01\x00", b"\x00\x00\x01"])
def test_a_malformed_credit_or_one_for_unsent_items_is_dropped(network, stream, made, content):
    inject(network, "a", "b", CREDIT + CALL + content)
    network.turn()
    assert len(network.hooks["b"].named("on_undecodable")) == 1
    assert not made and not stream.writer.is_closed


@pytest.mark.parametrize(("sender", "receiver"), ["ab", "ba"])
@pytest.mark.parametrize("envelope", [ITEMS + b"\x09\x00\x01\x07", CREDIT + b"\x09\x00\x00\x00"])
def test_an_envelope_for_no_open_stream_is_ignored(network, stream, made, sender, receiver, envelope):
    inject(network, sender, receiver, envelope)
    network.turn()
    assert not made and network.hooks[receiver].named("on_undecodable") == []


def test_a_repeated_credit_gives_no_further_room(network, stream, made):
    for _ in range(3):
        stream.inbox.send_credit()
        network.run()
    assert len(made) == STREAM_ITEMS_MAX


def test_items_wait_at_the_generator_while_the_connection_is_full(network, stream, made):
    network.block("b", "a")
    connection = network.connection("b", "a")
    while connection.shared_buffered_bytes <= BUFFER_BYTES_MAX:
        network["b"].deliver(("nobody", "a"), bytes(100_000))
    buffered_bytes = connection.buffered_bytes
    stream.inbox.send_credit()
    network.sleep(1)
    assert len(made) == STREAM_ITEMS_MAX and connection.buffered_bytes == buffered_bytes
    sent_count = connection.sent_count
    network.unblock("b", "a")
    network.run()
    network.sleep(1)
    assert connection.sent_count == sent_count + 1
