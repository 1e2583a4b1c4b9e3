"""Baseline nats: nats-py and a server of NATS, over TCP without encryption. See ``make bench-peers``."""

from __future__ import annotations

import asyncio
import sys
from functools import partial
from pathlib import Path
from typing import Any

import nats

from benchmarks.harness.peer import free_ports
from benchmarks.messages import loads
from benchmarks.messages.loads import BATCH, LAST_ID, TOPIC, Requests, confirm, confirm_batch
from benchmarks.messages.peers import decode, encode, serve_broadcasts

SERVER = Path(sys.executable).with_name("nats-server")


async def publish(requests: Requests, subscribers_count: int) -> None:
    port = free_ports(1)[0]
    address = f"nats://127.0.0.1:{port}"

    async def send_batch() -> None:
        for tick in BATCH:
            await connection.publish(TOPIC, encode(tick))  # only buffers: one write sends the batch

    with loads.running_broker([str(SERVER), "--addr", "127.0.0.1", "--port", str(port)], port):
        async with (
            loads.running_subscribers(subscribers_count, "benchmarks.messages.with_nats", address) as subscribers,
            await nats.connect(address) as connection,
        ):
            await loads.answer_rounds(requests, partial(subscribers.deliveries_per_s, send_batch))


async def subscribe(address: str) -> None:
    count = 0

    async def on_message(message: Any) -> None:
        nonlocal count
        count += 1
        if decode(message.data).id == LAST_ID:
            confirm_batch(count)
            count = 0

    connection = await nats.connect(address)
    await connection.subscribe(TOPIC, cb=on_message)  # faster than its iterator, and than next_msg
    await connection.flush()
    confirm()
    await asyncio.Event().wait()


if __name__ == "__main__":
    if sys.argv[1:]:
        loads.run_on_best_loop(subscribe(sys.argv[1]))
    else:
        serve_broadcasts(publish)
