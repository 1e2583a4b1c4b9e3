"""Compress a large file on all cores, with the three stages of the Procfile.

    reader ──"blocks"──> a queue group of workers ──"compressed"──> writer

Each stage publishes with ``wait=True``, so it runs at the pace of the next one.
"""

import argparse
import gzip
import math
import sys
import time
from pathlib import Path

from tqdm import tqdm

import zmqcluster as zc

BLOCK_BYTES = 1024 * 1024
SILENCE_S = 60  # after so long without a block, the writer concludes that one is lost

Block = tuple[int, int, bytes]  # its number, the number of all blocks, and its data


def read(bus: zc.Bus, source: Path) -> None:
    count = max(1, math.ceil(source.stat().st_size / BLOCK_BYTES))
    bus.subscribers("compressed", min_count=1, timeout_s=None)  # so a worker that stops can always finish its block
    with source.open("rb") as file:
        for number in range(count):
            bus.publish("blocks", (number, count, file.read(BLOCK_BYTES)), wait=True, queue="workers")


def work(bus: zc.Bus, delay_s: float) -> None:
    def compress(message: zc.Message[Block]) -> None:
        number, count, data = message.value
        time.sleep(delay_s)
        bus.publish("compressed", (number, count, gzip.compress(data)), wait=True, queue="writer")

    bus.on("blocks", compress, queue="workers")
    bus.on("done", lambda message: bus.close())
    bus.wait()  # or until Ctrl-C or SIGTERM


def write(bus: zc.Bus, target: Path) -> None:
    """A sequence of gzip streams is a valid gzip file, so the writer only has to restore their order."""
    early: dict[int, bytes] = {}
    written_count = 0
    blocks = bus.subscribe("compressed", queue="writer")
    with blocks, target.open("wb") as file, tqdm(unit="block", mininterval=1) as progress:
        while progress.total is None or written_count < progress.total:
            try:
                number, progress.total, data = blocks.get(None if progress.total is None else SILENCE_S).value
            except TimeoutError:
                sys.exit(f"block {written_count} has not arrived, so {target} is incomplete. Was a worker killed?")
            early[number] = data
            progress.update()
            while written_count in early:
                file.write(early.pop(written_count))
                written_count += 1
    bus.publish("done", None, retain=True)  # retained for a worker that is still starting


def main() -> None:
    parser = argparse.ArgumentParser(description="Compress a file with a reader, a pool of workers and a writer.")
    stages = parser.add_subparsers(dest="stage", required=True)
    stages.add_parser("read", help="run the reader").add_argument("source", type=Path)
    stages.add_parser("work", help="run one worker").add_argument("--delay-s", type=float, default=0.0)
    stages.add_parser("write", help="run the writer").add_argument("target", type=Path)
    options = vars(parser.parse_args())
    stage = options.pop("stage")
    with zc.Bus("pipeline", name=stage) as bus:
        {"read": read, "work": work, "write": write}[stage](bus, **options)


if __name__ == "__main__":
    main()
