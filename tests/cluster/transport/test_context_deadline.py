"""The close of a node's sockets ends even if libzmq does not."""

from contextlib import closing

import pytest
import zmq

from zmqcluster.network.transport.zeromq import sockets

pytestmark = pytest.mark.cluster


def test_close_gives_up_on_a_context_that_does_not_terminate(monkeypatch, caplog):
    """libzmq waits for a socket that pyzmq does not know to belong to the context."""
    monkeypatch.setattr(sockets, "DESTROY_S_MAX", 0.05)
    opened = sockets.Sockets(1_000)
    known = opened.open(sockets.DEALER)
    with closing(zmq.Socket(known.context, zmq.PAIR)):
        opened.close()
        assert "libzmq has not stopped" in caplog.text


def test_close_ends_the_sockets_and_the_context(caplog):
    opened = sockets.Sockets(1_000)
    socket = opened.open(sockets.DEALER)
    context = socket.context
    opened.close()
    assert socket.closed and context.closed and not caplog.text
