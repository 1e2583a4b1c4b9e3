"""Baseline pyzmq: blocking PUB/SUB sockets, over ipc or over TCP with CURVE."""

from __future__ import annotations

import sys
from pathlib import Path

import zmq

from benchmarks.shapes import roles
from benchmarks.shapes.driver import Library, System
from benchmarks.shapes.roles import FEED, Role, decode_tick, encode_tick

PREFIX = FEED.encode()
SOCKET_BUFFER_BYTES = 4 << 20


def prepare(system: System) -> None:
    _, secret_key = zmq.curve_keypair()
    Path(system.folder, "key").write_bytes(secret_key)


def address_of(role: Role) -> str:
    if role.shape.is_encrypted:
        return f"tcp://127.0.0.1:{role.port}"
    return f"ipc://{role.folder}/feed"


def new_socket(role: Role, kind: int) -> zmq.Socket[bytes]:
    socket = zmq.Context.instance().socket(kind)
    socket.hwm = 0
    if role.shape.load == "frames":
        socket.sndbuf = SOCKET_BUFFER_BYTES
        socket.rcvbuf = SOCKET_BUFFER_BYTES
    if role.shape.is_encrypted:
        secret_key = Path(role.folder, "key").read_bytes()
        socket.curve_secretkey = secret_key
        socket.curve_publickey = zmq.curve_public(secret_key)
        if role.number == 0:
            socket.curve_server = True
        else:
            socket.curve_serverkey = zmq.curve_public(secret_key)
    return socket


def publish(role: Role) -> None:
    socket = new_socket(role, zmq.XPUB)  # a PUB that tells of each subscription
    socket.setsockopt(zmq.XPUB_VERBOSE, 1)
    socket.bind(address_of(role))
    send = super(zmq.Socket, socket).send  # the compiled method, without its wrapper in Python
    awaited_count = role.shape.subscribers_count + role.shape.bystanders_count
    for burst in roles.bursts(role.shape):
        while awaited_count:
            socket.recv()
            awaited_count -= 1
        if role.shape.load == "frames":
            socket.send_multipart([PREFIX, *burst], copy=False)
        else:
            for tick in burst:
                send(PREFIX + encode_tick(tick))


def subscribe(role: Role) -> None:
    socket = new_socket(role, zmq.SUB)
    socket.subscribe(role.topic)
    socket.connect(address_of(role))
    take = roles.new_counter(role.shape)
    roles.report_ready()
    if role.shape.load == "frames" and role.topic == FEED:
        decode_image = roles.image_decoder()
        while True:
            take(decode_image(socket.recv_multipart(copy=False)[1]))
    receive = socket.recv
    start = len(PREFIX)
    while True:
        take(decode_tick(receive()[start:]))


JOBS = {"publish": publish, "subscribe": subscribe}
LIBRARY = Library("benchmarks.shapes.shapes_pyzmq", prepare)

if __name__ == "__main__":
    if sys.argv[1:]:
        own = roles.own_role()
        JOBS[own.job](own)
    else:
        LIBRARY.serve()
