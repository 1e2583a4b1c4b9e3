"""Baseline jetstream: nats-py with a pull consumer, and a stream that syncs each message before it confirms it."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import nats

from benchmarks.harness.peer import free_ports
from benchmarks.messages.loads import run_on_best_loop, running_broker
from benchmarks.messages.with_nats import SERVER
from benchmarks.queues import roles
from benchmarks.queues.trial import WAIT_S_MAX, Trial, serve_trials


@contextmanager
def new_trial(*, is_synced: bool) -> Iterator[Trial]:
    port = free_ports(1)[0]
    sync = "sync_interval: always" if is_synced else ""
    with tempfile.TemporaryDirectory() as folder:
        settings = Path(folder, "nats.conf")
        settings.write_text(f'listen: 127.0.0.1:{port}\njetstream {{\nstore_dir: "{folder}"\n{sync}\n}}\n')
        with running_broker([str(SERVER), "--config", str(settings)], port):
            yield Trial("benchmarks.queues.queues_jetstream", f"nats://127.0.0.1:{port}")


async def run(job: str, url: str, queue: str) -> None:
    async with await nats.connect(url) as connection:
        stream = connection.jetstream()
        if job == "declare":
            await stream.add_stream(name=queue, subjects=[queue])
            await stream.pull_subscribe(queue, queue)
        elif job == "enqueue_100":
            await roles.enqueue_together(partial(stream.publish, queue))
        elif job == "consume":
            roles.wait_for_the_start()
            consumer = await stream.pull_subscribe(queue, queue)
            while True:
                [message] = await consumer.fetch(1, timeout=WAIT_S_MAX)
                roles.handle(message.data)
                await message.ack()
        else:
            for payload in roles.payloads(job):
                await stream.publish(queue, payload)


if __name__ == "__main__":
    if sys.argv[1:]:
        run_on_best_loop(run(*sys.argv[1:]))
    else:
        serve_trials(lambda _: new_trial(is_synced=True))
