"""A TCP proxy on this host that limits the rate of each direction, and delays it. It runs until its input ends.

python -m benchmarks.routing.slow_link PORT TARGET_PORT BYTES_PER_S DELAY_S
"""

from __future__ import annotations

import asyncio
import sys
import time
from contextlib import closing

CHUNK_BYTES = 16_384
QUEUED_CHUNKS_MAX = 256


async def carry(source: asyncio.StreamReader, target: asyncio.StreamWriter, bytes_per_s: float, delay_s: float) -> None:
    chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(QUEUED_CHUNKS_MAX)

    async def take() -> None:
        sent_s = 0.0
        while chunk := await source.read(CHUNK_BYTES):
            sent_s = max(sent_s, time.monotonic()) + len(chunk) / bytes_per_s
            await chunks.put((sent_s + delay_s, chunk))
        await chunks.put((0.0, b""))

    async def deliver() -> None:
        while True:
            due_s, chunk = await chunks.get()
            if not chunk:
                return
            await asyncio.sleep(due_s - time.monotonic())
            target.write(chunk)
            await target.drain()

    with closing(target):
        await asyncio.gather(take(), deliver())


async def main(port: int, target_port: int, bytes_per_s: float, delay_s: float) -> None:
    async def link(requests: asyncio.StreamReader, to_caller: asyncio.StreamWriter) -> None:
        answers, to_target = await asyncio.open_connection("127.0.0.1", target_port)
        await asyncio.gather(
            carry(requests, to_target, bytes_per_s, delay_s), carry(answers, to_caller, bytes_per_s, delay_s)
        )

    with closing(await asyncio.start_server(link, "127.0.0.1", port)):
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]), float(sys.argv[4])))
