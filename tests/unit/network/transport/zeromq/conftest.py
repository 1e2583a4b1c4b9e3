from collections.abc import Iterator

import pytest
import zmq

from zmqcluster.network.transport.zeromq.sockets import load_libzmq


@pytest.fixture(autouse=True)
def libzmq() -> None:
    load_libzmq()


@pytest.fixture
def connection() -> Iterator[tuple[zmq.Socket[bytes], zmq.Socket[bytes]]]:
    """A ROUTER, and a DEALER that it knows as b"source". Only the way to the DEALER is bounded, at two frames."""
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    router, dealer = context.socket(zmq.ROUTER), context.socket(zmq.DEALER)
    router.rcvhwm = dealer.sndhwm = 0
    router.sndhwm = dealer.rcvhwm = 1
    router.router_mandatory = True
    dealer.routing_id = b"source"
    router.bind("inproc://router")
    dealer.connect("inproc://router")
    dealer.send(b"hello")
    router.recv_multipart()
    yield router, dealer
    context.destroy(linger=0)
