"""Compress a large file on all cores: python pipeline.py run SOURCE TARGET

    reader ──"blocks"──> a queue group of workers ──"compressed"──> writer

Each stage publishes with ``wait=True``, so it runs at the pace of the next one.
"""

import argparse
import gzip
import math
import os
import subprocess
import sys
import time
from contextlib import ExitStack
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
    with target.open("wb") as file, blocks, tqdm(unit="block") as progress:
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


def run(bus: zc.Bus, source: Path, target: Path, workers_count: int) -> None:
    """Start the reader and the workers as programs of their own, and be the writer."""
    source.open("rb").close()  # fail here if it is missing
    with ExitStack() as stack:
        stages = []
        for arguments in [["read", source], *[["work"]] * workers_count]:
            stages.append(stack.enter_context(subprocess.Popen([sys.executable, __file__, *arguments])))
            stack.callback(stages[-1].kill)  # only if the writer has failed
        write(bus, target)
        for stage in stages:
            stage.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description="Compress a file with a reader, a pool of workers and a writer.")
    stages = parser.add_subparsers(dest="stage", required=True)
    whole = stages.add_parser("run", help="run all stages")
    whole.add_argument("source", type=Path)
    whole.add_argument("target", type=Path)
    whole.add_argument("--workers", type=int, default=os.cpu_count() or 1, dest="workers_count")
    stages.add_parser("read", help="run the reader").add_argument("source", type=Path)
    stages.add_parser("work", help="run one worker").add_argument("--delay-s", type=float, default=0.0)
    stages.add_parser("write", help="run the writer").add_argument("target", type=Path)
    options = vars(parser.parse_args())
    stage = options.pop("stage")
    with zc.Bus("pipeline", name=stage) as bus:
        {"run": run, "read": read, "work": work, "write": write}[stage](bus, **options)


if __name__ == "__main__":
    main()
