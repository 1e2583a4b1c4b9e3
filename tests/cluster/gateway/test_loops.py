"""A gateway on both sides of a forwarder."""

from __future__ import annotations

import time

import pytest
import zmq

from tests.support.gateway.site import Site
from tests.support.node_process import free_port

PUBLISHER = """
import zmqcluster as zc

with zc.Bus("factory") as bus:
    bus.publish("old.answer", 4)
"""


@pytest.mark.parametrize("mode", ["", "connect:"], ids=["bound", "connected"])
def test_only_what_would_circle_is_not_sent_to_a_forwarder(site: Site, mode: str) -> None:
    """The test does the work of ``zmq.proxy`` itself, so that it knows what has passed."""
    out, in_pub = (f"{mode}tcp://127.0.0.1:{free_port()}" for _ in range(2))
    site.start_with("--out", out, ">", "--in-pub", in_pub, "old.>", "--in", "tcp://127.0.0.1:*", ">")
    open_socket = site.bind if mode else site.connect
    upstream = open_socket(zmq.XSUB, "out")
    downstream = open_socket(zmq.XPUB, "in-pub")
    for _ in range(2):
        upstream.send(downstream.recv())
    push = site.connect(zmq.PUSH)
    deadline_s = time.monotonic() + 30
    while "loop (" not in site.log.read_text():
        assert time.monotonic() < deadline_s, "the gateway has not noticed the forwarder"
        downstream.send_multipart([b"old.first", b"0"])
        upstream.poll(20)  # a bound XSUB sends its subscriptions to a new peer only while it is used

    push.send_multipart([b"old.order", b"1"])
    push.send_multipart([b"new.order", b"2"])
    while (message := upstream.recv_multipart())[0] == b"old.first":  # it may have preceded the probe
        pass
    assert message == [b"new.order", b"2"]
    assert "would return through a forwarder to --in-pub 'old.>'" in site.log.read_text()

    # A forwarder may filter or rename, so what a program of the bus publishes need not return.
    site.python("-c", PUBLISHER)
    assert upstream.recv_multipart() == [b"old.answer", b"4"]

    upstream.close()
    if not mode:  # without the forwarder, the topic passes again
        subscriber = site.connect(zmq.SUB, subscribe=b"old.")
        while not subscriber.poll(20):
            push.send_multipart([b"old.order", b"3"])
    assert site.stop()["out"]["loop"] >= 2
