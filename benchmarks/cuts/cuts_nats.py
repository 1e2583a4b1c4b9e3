"""Baseline nats in a cut: the server shares the publisher's host, so only the subscriber is cut off from it."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Any

import nats

from benchmarks.cuts.programs import INTERVAL_S, PORT, TOPIC, Role, due_batches, log_message, log_notice, own_role
from benchmarks.messages.loads import run_on_best_loop
from benchmarks.messages.with_nats import SERVER

STREAM = "cuts"
SERVER_CONFIGS = {"defaults": "", "patient": 'write_deadline: "300s"', "jetstream": 'jetstream { store_dir: "store" }'}
QUICK_RECONNECT = {
    "ping_interval": 0.5,
    "connect_timeout": 0.5,
    "reconnect_time_wait": 0.1,
    "max_reconnect_attempts": -1,
}


def serve(role: Role) -> None:
    """Become the server, with its files in the trial's temporary home directory."""
    os.chdir(Path.home())
    Path("nats.conf").write_text(f"listen: {role.address}:{PORT}\n{SERVER_CONFIGS[role.settings]}\n")
    os.execv(SERVER, [str(SERVER), "--config", "nats.conf"])


async def publish(role: Role) -> None:
    connection = await nats.connect(f"nats://{role.address}:{PORT}")
    for batch in due_batches(role.rate):
        for message in batch:
            await connection.publish(TOPIC, message)
        await asyncio.sleep(INTERVAL_S)


async def subscribe(role: Role) -> None:
    async def on_message(message: Any) -> None:
        log_message(message.data)

    async def on_disconnected() -> None:
        log_notice()

    url = f"nats://{role.address}:{PORT}"
    if role.settings == "jetstream":
        connection = await nats.connect(url, **QUICK_RECONNECT)
        jetstream = connection.jetstream()
        await jetstream.add_stream(name=STREAM, subjects=[TOPIC], storage=nats.js.api.StorageType.MEMORY)
        await jetstream.subscribe(TOPIC, cb=on_message, ordered_consumer=True, idle_heartbeat=0.5)
    else:
        connection = await nats.connect(url, disconnected_cb=on_disconnected)
        await connection.subscribe(TOPIC, cb=on_message)
    await asyncio.Event().wait()


if __name__ == "__main__":
    own = own_role()
    if own.job == "serve":
        serve(own)
    else:
        run_on_best_loop({"publish": publish, "subscribe": subscribe}[own.job](own))
