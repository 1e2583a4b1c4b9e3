"""A program that does nothing until it is told to, for this release and the last one.

    python -m tests.support.bus.quiet_program LABEL [listens NAME | dials NAME | runs]

Its Bus subscribes to the topic LABEL, and serves the service LABEL. With ``runs`` it is only a node of ``zc.run``.
It writes the journal LABEL, and stops at the end of its input. The commands:

    publish TOPIC NUMBER...
    request SERVICE [hold]    with ``hold``, the function runs until its program is told to release it
    join TOPIC                joins a queue, takes one message, and reads the others when it is told to release them
    release
    watch                     notes each call of ``watch_programs``
    count TOPIC [MIN_COUNT]   notes the ``subscribers``, and publishes "counted" to them
"""

from __future__ import annotations

import asyncio
import sys
import threading
from contextlib import suppress
from functools import partial
from typing import Any

import zmqcluster as zc
from tests.support.bus.journal import Journal

REQUEST_S_MAX = 60


class Commands:
    def __init__(self, bus: zc.Bus, journal: Journal) -> None:
        self._bus = bus
        self._journal = journal
        self._is_released = threading.Event()

    def publish(self, topic: str, *numbers: str) -> None:
        for number in numbers:
            self._bus.publish(topic, int(number))

    def request(self, service: str, *options: str) -> None:
        try:
            self._bus.request(service, "hold" in options, timeout_s=REQUEST_S_MAX)
        except zc.ClusterError as error:
            self._journal.note("outcome", type(error).__name__)
        else:
            self._journal.note("outcome", "reply")

    def answer(self, is_held: bool) -> None:
        self._journal.note("running")
        if is_held:
            self._is_released.wait()

    def join(self, topic: str) -> None:
        with self._bus.subscribe(topic, queue="workers", on_lagged=self._on_lagged) as messages:
            self._journal.note("joined")
            for message in messages:
                self._journal.note("got", message.value)
                self._is_released.wait()

    def release(self) -> None:
        self._is_released.set()

    def watch(self) -> None:
        self._bus.watch_programs(partial(self._journal.note, "program"))

    def count(self, topic: str, min_count: str = "0") -> None:
        names = self._bus.subscribers(topic, min_count=int(min_count), timeout_s=REQUEST_S_MAX)
        self._bus.publish(topic, "counted")
        self._journal.note("subscribers", names)

    def read(self, topic: str) -> None:
        with self._bus.subscribe(topic, on_lagged=self._on_lagged) as messages:
            self._journal.note("ready")
            for message in messages:
                self._journal.note("got", message.value)

    def start(self, command: str, *arguments: str) -> None:
        def run() -> None:
            with suppress(zc.UsageError):  # the Bus is closed
                getattr(self, command)(*arguments)

        threading.Thread(target=run, daemon=True).start()

    def _on_lagged(self, gap: zc.Lagged) -> None:
        self._journal.note("gap", repr(gap))


def run_bus(label: str, journal: Journal, **options: Any) -> None:
    with zc.Bus("plant", **options) as bus:
        commands = Commands(bus, journal)
        bus.serve(label, commands.answer)
        commands.start("read", label)
        for line in sys.stdin:
            commands.start(*line.split())


def run_node(label: str, journal: Journal) -> None:
    async def wait() -> None:
        journal.note("ready")
        await asyncio.to_thread(sys.stdin.read)

    zc.run(wait, name=f"{label}@127.0.0.1", topologies=[zc.Local()])


def main(label: str, *place: str) -> None:
    journal = Journal(label)
    match place:
        case ["runs"]:
            run_node(label, journal)
        case ["listens", name]:
            run_bus(label, journal, name=name)
        case ["dials", name]:
            run_bus(label, journal, name=label, topologies=[zc.Static([name])])
        case _:
            run_bus(label, journal, name=label)


if __name__ == "__main__":
    main(*sys.argv[1:])
