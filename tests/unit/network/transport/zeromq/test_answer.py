"""Retries of an answer whose connection is full."""

import asyncio
from unittest.mock import Mock

import pytest

from zmqcluster.network.transport.zeromq.dial import RETRY_S, RETRY_S_MAX, RouterAnswer


def test_retries_back_off_until_the_connection_has_room(monkeypatch: pytest.MonkeyPatch, connection) -> None:
    loop, router = Mock(), Mock()
    monkeypatch.setattr(asyncio, "get_running_loop", lambda: loop)
    router.is_gone.return_value = False
    socket, peer = connection
    router.socket.handle = socket.underlying

    def push(_: object = None) -> None:
        answer.frame_sender.push_bytes(b"frame")

    answer = RouterAnswer(router, b"source", on_event=push, on_closed=Mock())
    while not answer.frame_sender.blocked:
        push()
    for _ in range(10):
        loop.call_later.call_args.args[1]()
    delay_s, retry = loop.call_later.call_args.args
    assert (delay_s, loop.call_later.call_count) == (RETRY_S_MAX, 11)

    while peer.poll(0):
        peer.recv()
    retry()
    while not answer.frame_sender.blocked:
        push()
    assert (loop.call_later.call_args.args[0], loop.call_later.call_count) == (RETRY_S, 12)
