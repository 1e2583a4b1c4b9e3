"""The measured loops of a program with plain pyzmq, in the fastest form that we know. The sockets block.

A short message is one frame, which begins with its topic or with the id of its request. A *long* one has a frame of
its own, which pyzmq does not copy.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any

import msgpack  # type: ignore[import-untyped]  # it ships no types
import zmq

from zmqcluster.tools.bench.with_bus import FEED

type Socket = zmq.Socket[bytes]
type Convert = Callable[[Any], Any]  # encodes, decodes or takes a message

PREFIX = FEED.encode()
REQUEST_ID_BYTES = 4
LONG_BUFFER_BYTES = 4 << 20


def new_socket(kind: int, secret_key: bytes | None, *, is_listening: bool, is_long: bool) -> Socket:
    """With a key, which both ends have, the socket uses CURVE."""
    socket: Socket = zmq.Context.instance().socket(kind)
    if is_long:
        socket.sndbuf = socket.rcvbuf = LONG_BUFFER_BYTES
    if secret_key is not None:
        socket.curve_secretkey = secret_key
        socket.curve_publickey = zmq.curve_public(secret_key)
        if is_listening:
            socket.curve_server = True
        else:
            socket.curve_serverkey = zmq.curve_public(secret_key)
    return socket


def new_secret_key() -> str:
    return zmq.curve_keypair()[1].decode()


def codec(*, is_bytes: bool) -> tuple[Convert, Convert]:
    """Return the functions that encode and decode a message."""
    return (bytes, bytes) if is_bytes else (msgpack.Packer().pack, msgpack.unpackb)


def compiled_send(socket: Socket) -> Callable[..., object]:
    """Return ``socket.send`` without its wrapper in Python."""
    return super(zmq.Socket, socket).send


# --- short messages


def publish(socket: Socket, bursts: Iterable[list[Any]], encode: Convert) -> None:
    send = compiled_send(socket)
    for burst in bursts:
        for value in burst:
            send(PREFIX + encode(value))


def subscribe(receive: Callable[[], bytes], take: Convert, decode: Convert) -> None:
    start = len(PREFIX)
    while True:
        take(decode(receive()[start:]))


def serve(socket: Socket, encode: Convert, decode: Convert) -> None:
    send, receive, more = compiled_send(socket), socket.recv, int(zmq.SNDMORE)
    while True:
        caller = receive()
        request = receive()
        send(caller, more)
        send(request[:REQUEST_ID_BYTES] + encode(decode(request[REQUEST_ID_BYTES:])))


def requester(socket: Socket, encode: Convert, decode: Convert) -> Callable[[Any], Any]:
    send, receive, numbers = compiled_send(socket), socket.recv, itertools.count()

    def request(value: object) -> object:
        send(next(numbers).to_bytes(REQUEST_ID_BYTES) + encode(value))
        return decode(receive()[REQUEST_ID_BYTES:])

    return request


def async_requester(socket: Socket, encode: Convert, decode: Convert) -> Callable[[Any], Awaitable[Any]]:
    """Return a function for many tasks. Each task blocks the loop until its reply arrives."""
    send, receive, numbers = compiled_send(socket), socket.recv, itertools.count()
    replies: dict[bytes, bytes] = {}

    async def request(value: object) -> object:
        request_id = next(numbers).to_bytes(REQUEST_ID_BYTES)
        send(request_id + encode(value))
        await asyncio.sleep(0)  # the other callers send theirs
        while request_id not in replies:
            reply = receive()
            replies[reply[:REQUEST_ID_BYTES]] = reply[REQUEST_ID_BYTES:]
        return decode(replies.pop(request_id))

    return request


def serve_streams(socket: Socket, items_count: int, encode: Convert, decode: Convert) -> None:
    send, receive, more = compiled_send(socket), socket.recv, int(zmq.SNDMORE)
    while True:
        caller = receive()
        value = decode(receive())
        for _ in range(items_count):
            send(caller, more)
            send(encode(value))


def read_stream(socket: Socket, items_count: int, encode: Convert, decode: Convert, value: object) -> list[Any]:
    receive = socket.recv
    compiled_send(socket)(encode(value))
    return [decode(receive()) for _ in range(items_count)]


# --- long messages, whose ``decode`` gets a zmq.Frame


def publish_long(socket: Socket, bursts: Iterable[list[Any]], encode: Convert) -> None:
    for burst in bursts:
        for value in burst:
            socket.send_multipart([PREFIX, encode(value)], copy=False)


def subscribe_long(socket: Socket, take: Convert, decode: Convert, flags: int = 0) -> None:
    while True:
        take(decode(socket.recv_multipart(flags, copy=False)[1]))


def serve_long(socket: Socket, items_count: int, encode: Convert, decode: Convert) -> None:
    """Answer each request with ``items_count`` messages."""
    while True:
        caller, request = socket.recv_multipart(copy=False)
        value = decode(request)
        for _ in range(items_count):
            socket.send_multipart([caller, encode(value)], copy=False)


def read_long(socket: Socket, items_count: int, encode: Convert, decode: Convert, value: object) -> Iterator[Any]:
    """Send the request now, and receive the replies when the result is read."""
    compiled_send(socket)(encode(value), copy=False)
    return (decode(socket.recv(copy=False)) for _ in range(items_count))
