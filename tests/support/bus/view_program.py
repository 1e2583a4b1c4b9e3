"""Publishes frames, or keeps them as views. It evaluates each line of its input, and also runs on the last release."""

from __future__ import annotations

import asyncio
import os
import queue
import signal
import sys
import threading
from pathlib import Path
from typing import Any

import numpy

import zmqcluster as zc

arrived: queue.Queue[Any] = queue.Queue()
kept: list[dict[str, Any]] = []


def publish(*numbers: int, length: int = 17_000, **options: Any) -> None:
    for number in numbers:
        bus.publish("frames", {"number": number, "pixels": numpy.full(length, float(number))}, **options)


def subscribe(**options: Any) -> None:
    bus.on("frames", lambda message: arrived.put(message.value), **options)


def keep(count: int) -> list[int]:
    kept.extend(arrived.get() for _ in range(count))
    return [frame["number"] for frame in kept[-count:]]


def keep_own(number: int) -> None:
    """Read one frame in each of the other three ways."""

    async def read() -> None:
        async with zc.AsyncBus("camera") as other, other.subscribe("frames", copy=False) as frames:
            await other.on("frames", lambda message: arrived.put(message.value), copy=False)
            await asyncio.to_thread(publish, number)
            kept.append((await frames.get()).value)

    with bus.subscribe("frames", copy=False) as frames:
        asyncio.run(read())
        kept.append(frames.get().value)
    keep(1)


def is_intact(*, writeable: bool = False) -> bool:
    frames = [(each["number"], each["pixels"]) for each in kept]
    return all(each.flags.aligned and each.flags.writeable == writeable and (each == n).all() for n, each in frames)


def segments() -> list[range]:
    lines = [line for line in Path("/proc/self/maps").read_text().splitlines() if "memfd:zmqcluster" in line]
    return [range(*(int(each, 16) for each in line.split()[0].split("-"))) for line in lines]


def shared() -> list[int]:
    """Return the numbers of the kept frames that lie in shared memory."""
    mapped = segments()
    return [frame["number"] for frame in kept if any(frame["pixels"].ctypes.data in each for each in mapped)]


def exit_with_check() -> None:
    is_good = is_intact() and not segments()
    kept.clear()
    os._exit(not is_good)


def fork() -> int:
    """When the returned descriptor is closed, the child and a child of its own check their frames."""
    read_fd, write_fd = os.pipe()
    if os.fork() == 0:
        os.close(write_fd)
        os.read(read_fd, 1)
        del kept[0]  # its slot may have another view
        if os.fork() != 0 and os.wait()[1] != 0:
            os._exit(1)
        exit_with_check()
    os.close(read_fd)
    return write_fd


def fork_while_reading(count: int) -> set[int]:
    """Return the statuses of the children that were forked while a thread made and dropped views."""

    def read() -> None:
        with bus.subscribe("frames", copy=False) as frames:
            while len(statuses) < count:
                publish(len(statuses))
                kept[:] = [*kept[-1:], frames.get().value]
                has_frame.set()

    statuses: list[int] = []
    has_frame = threading.Event()
    reader = threading.Thread(target=read)
    reader.start()
    has_frame.wait()
    for _ in range(count):
        if os.fork() == 0:
            exit_with_check()
        statuses.append(os.wait()[1])
    reader.join()
    return set(statuses)


if __name__ == "__main__":
    signal.alarm(200)
    with zc.Bus("camera") as bus:
        for line in sys.stdin:
            print(eval(line), flush=True)
