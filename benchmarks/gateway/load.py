"""The load of both contenders: a PUSH and a SUB, with a forwarding process between them.

The rate is end to end: the messages that the SUB has received, per second of elapsed time.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

import zmq

from benchmarks.harness.contender import STREAM, Figures, scaled, serve
from benchmarks.harness.peer import free_ports

PAYLOADS = [json.dumps(each).encode() for each in STREAM]
MESSAGES_COUNT = 100_000
TOPIC = b"ledger.credit"


def serve_with(arguments: Callable[[str, str], list[str]]) -> None:
    """``arguments`` returns those of the forwarder's Python, for its input and its output."""
    inlet, outlet = (f"tcp://127.0.0.1:{port}" for port in free_ports(2))
    with tempfile.TemporaryDirectory() as folder, zmq.Context() as context:
        environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": folder}
        forwarder = subprocess.Popen([sys.executable, *arguments(inlet, outlet)], env=environment, stdout=sys.stderr)
        context.linger = 0
        try:
            with context.socket(zmq.PUSH) as push, context.socket(zmq.SUB) as subscriber:
                push.connect(inlet)
                subscriber.connect(outlet)
                subscriber.subscribe(b"")
                _await_subscription(push, subscriber)
                serve({"gateway.forward": lambda: _measure(push, subscriber)})
        finally:
            forwarder.terminate()
            forwarder.wait()


def _await_subscription(push: zmq.Socket[bytes], subscriber: zmq.Socket[bytes]) -> None:
    while not subscriber.poll(50):
        push.send_multipart([TOPIC, b"0"])
    push.send_multipart([TOPIC, b"1"])
    while subscriber.recv_multipart()[1] != b"1":
        pass


def _measure(push: zmq.Socket[bytes], subscriber: zmq.Socket[bytes]) -> Figures:
    """One burst is always ahead of the reader. A lost message blocks, so that there is no figure."""
    bursts_count = scaled(MESSAGES_COUNT) // len(PAYLOADS)
    before_s = time.perf_counter()
    for burst in range(bursts_count + 1):
        if burst < bursts_count:
            for payload in PAYLOADS:
                push.send(TOPIC, zmq.SNDMORE)
                push.send(payload)
        if burst > 0:
            for _ in range(2 * len(PAYLOADS)):
                subscriber.recv()
    return {"gateway.forward": bursts_count * len(PAYLOADS) / (time.perf_counter() - before_s)}
