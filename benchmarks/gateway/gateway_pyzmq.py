"""Baseline pyzmq: a blocking loop that decodes and encodes each message."""

from __future__ import annotations

import json
import sys

import zmq

from benchmarks.gateway.load import serve_with


def forward(inlet: str, outlet: str) -> None:
    context = zmq.Context()
    pull = context.socket(zmq.PULL)
    pull.bind(inlet)
    publisher = context.socket(zmq.PUB)
    publisher.sndhwm = 0
    publisher.bind(outlet)
    while True:
        topic, payload = pull.recv_multipart()
        publisher.send_multipart([topic, json.dumps(json.loads(payload)).encode()])


if __name__ == "__main__":
    if sys.argv[1:2] == ["forward"]:
        forward(*sys.argv[2:])
    else:
        serve_with(lambda inlet, outlet: ["-m", "benchmarks.gateway.gateway_pyzmq", "forward", inlet, outlet])
