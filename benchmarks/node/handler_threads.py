"""How many cores a node uses when its handlers compute in threads. Run it on a Python with the GIL, and on one without.

    python -m benchmarks.node.handler_threads [THREADS]

Each server counts primes in ``asyncio.to_thread``. The same calls go to one server, then to THREADS servers, by default
one for each core. "cores" is CPU time divided by elapsed time; it and the rate need an idle machine.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time

import zmqcluster as zc

CALLS_COUNT = 48
LIMIT = 30_000


def count_primes(limit: int) -> int:
    count = 0
    for number in range(2, limit):
        divisor = 2
        while divisor * divisor <= number and number % divisor:
            divisor += 1
        count += divisor * divisor > number
    return count


class Counter(zc.GenServer):
    @zc.call
    async def count(self, limit: int) -> int:
        return await asyncio.to_thread(count_primes, limit)


async def measure(threads: int) -> float:
    """Print and return the calls per second of ``threads`` servers."""

    async def use(counter: Counter) -> None:
        for _ in range(calls):
            await counter.count.within(None)(LIMIT)

    calls = max(1, CALLS_COUNT // threads)
    counters = [await Counter.start_link() for _ in range(threads)]
    began_s, began_cpu_s = time.perf_counter(), time.process_time()
    await asyncio.gather(*map(use, counters))
    took_s, cpu_s = time.perf_counter() - began_s, time.process_time() - began_cpu_s
    print(f"{threads:3} threads: {calls * threads / took_s:6.1f} calls/s, {cpu_s / took_s:.2f} cores")
    return calls * threads / took_s


async def main(threads: int) -> None:
    has_gil = sys._is_gil_enabled()
    print(f"Python {sys.version.split()[0]}, {'with' if has_gil else 'without'} the GIL")
    alone = await measure(1)
    print(f"{await measure(threads) / alone:.2f} times as fast")


if __name__ == "__main__":
    zc.run(main, int(sys.argv[1]) if sys.argv[1:] else os.cpu_count() or 1)
