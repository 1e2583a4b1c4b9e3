"""Baseline pyzmq in a cut: PUB/SUB over plain TCP. It has no way to report a loss."""

from __future__ import annotations

import zmq

from benchmarks.cuts.programs import PORT, Role, log_message, own_role, paced_messages


def publish(role: Role) -> None:
    socket = zmq.Context.instance().socket(zmq.PUB)
    if role.settings == "unbounded":
        socket.sndhwm = 0
    socket.bind(f"tcp://{role.address}:{PORT}")
    for message in paced_messages(role.rate):
        socket.send(message)


def subscribe(role: Role) -> None:
    socket = zmq.Context.instance().socket(zmq.SUB)
    socket.subscribe(b"")
    socket.connect(f"tcp://{role.address}:{PORT}")
    while True:
        log_message(socket.recv())


if __name__ == "__main__":
    own = own_role()
    {"publish": publish, "subscribe": subscribe}[own.job](own)
