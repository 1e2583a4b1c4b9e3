"""pyzmq: a broker takes a request from its callers only when a server has said that it is free."""

from __future__ import annotations

import json
import sys
import tempfile
import time
from collections import deque
from contextlib import ExitStack

import zmq

from benchmarks.balancing.load import SERVERS_COUNT, arrivals, figures, work
from benchmarks.harness.contender import Figures, serve
from benchmarks.harness.peer import running_peer


def readable(*sockets: zmq.Socket[bytes]) -> list[zmq.Socket[bytes]]:
    """Wait for a message. Return no socket once the input has ended."""
    ready, _, ended = zmq.select([*sockets, sys.stdin.fileno()], [], [sys.stdin.fileno()])
    return [] if ended else [each for each in sockets if each in ready]


def run_server(context: zmq.Context[zmq.Socket[bytes]], folder: str) -> None:
    with context.socket(zmq.DEALER) as broker:
        broker.connect(f"ipc://{folder}/servers")
        broker.send(b"ready")
        while readable(broker):
            caller, request = broker.recv_multipart()
            broker.send_multipart([caller, json.dumps(work(*json.loads(request))).encode()])


def run_broker(context: zmq.Context[zmq.Socket[bytes]], folder: str) -> None:
    with context.socket(zmq.ROUTER) as callers, context.socket(zmq.ROUTER) as servers:
        callers.bind(f"ipc://{folder}/callers")
        servers.bind(f"ipc://{folder}/servers")
        free = deque(servers.recv_multipart()[0] for _ in range(SERVERS_COUNT))
        while ready := (readable(servers, callers) if free else readable(servers)):
            if servers in ready:
                server, *reply = servers.recv_multipart()
                free.append(server)
                callers.send_multipart(reply)
            if callers in ready:
                servers.send_multipart([free.popleft(), *callers.recv_multipart()])


def measure(broker: zmq.Socket[bytes]) -> Figures:
    """All callers share one socket, so that the broker's queue is strictly in the order of arrival."""
    planned = arrivals()
    for due_s, _, work_s in planned:
        time.sleep(max(0.0, due_s - time.monotonic()))
        broker.send_json([due_s, work_s])
    return figures([json.loads(broker.recv()) for _ in planned])


def main(context: zmq.Context[zmq.Socket[bytes]]) -> None:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack, context.socket(zmq.DEALER) as broker:
        for role in ["broker", *["server"] * SERVERS_COUNT]:
            stack.enter_context(running_peer("benchmarks.balancing.balancing_pyzmq", role, folder))
        broker.connect(f"ipc://{folder}/callers")
        broker.send_json([0, 0])  # is answered when all are ready
        broker.recv()
        serve({"balancing.wait": lambda: measure(broker)})


if __name__ == "__main__":
    with zmq.Context() as own_context:
        own_context.linger = 0
        match sys.argv[1:]:
            case ["server", sockets_folder]:
                run_server(own_context, sockets_folder)
            case ["broker", sockets_folder]:
                run_broker(own_context, sockets_folder)
            case _:
                main(own_context)
