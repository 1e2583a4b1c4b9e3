"""What an open page of the dashboard costs the nodes of a large cluster.

    python -m benchmarks.cluster.dashboard_cost [NODES] [WORKERS]      30 nodes in OS processes, and 10,000 workers

It prints the address of the page, and then what a node and the command take of a core, first while nobody looks and
then while a page is open. Until Ctrl-C the cluster stays, so that you can look at it.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from http.cookiejar import CookieJar
from urllib.parse import urljoin

import zmqcluster as zc
from benchmarks.harness.fleet import cpu_s, fleet

NODES_COUNT, WORKERS_COUNT = 30, 10_000
PROGRAM = (sys.executable, "-m", "benchmarks.cluster.dashboard_cost")
CALLERS_COUNT = 50
TURNS_COUNT, TURN_S = 3, 10.0
JOIN_S_MAX = 120.0

donors = zc.ClusterSupervisor("donors")


class Donor(zc.GenServer):
    total: int = 0


async def node(nodes_count: int, workers_count: int) -> None:
    """Run donors, as all nodes do; the first one starts them."""
    await zc.Supervisor.start_link([donors])
    async with asyncio.timeout(JOIN_S_MAX):
        while len(donors.members()) < nodes_count:
            await asyncio.sleep(0.1)
    keys = iter(range(workers_count if zc.node().name == "n00@127.0.0.1" else 0))

    async def start_next() -> None:
        for key in keys:
            await donors.ensure(f"DON-{key:05}", Donor, timeout_s=60.0)

    await asyncio.gather(*(start_next() for _ in range(CALLERS_COUNT)))
    print("started", flush=True)
    await asyncio.to_thread(sys.stdin.read)


class Page:
    """A browser that takes the views of the dashboard and draws nothing."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._open = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(CookieJar())).open
        self._open(address).close()

    def follow(self, seconds: float) -> None:
        end_s = time.monotonic() + seconds
        while time.monotonic() < end_s:
            with self._open(urljoin(self._address, "/live")) as stream:  # the server ends it after a while
                for _ in stream:
                    pass


@contextlib.contextmanager
def dashboard() -> Iterator[tuple[str, int]]:
    """Run the dashboard for the time of the block; return its address and its pid."""
    command = [sys.executable, "-m", "zmqcluster", "dashboard", "n00", "--port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        try:
            yield server.stdout.readline().strip(), server.pid
        finally:
            server.kill()


def shares(pids: list[int], page: Page | None, seconds: float) -> list[float]:
    """Return what each process takes of a core."""
    before_s = list(map(cpu_s, pids))
    began_s = time.monotonic()
    if page is None:
        time.sleep(seconds)
    else:
        page.follow(seconds)
    took_s = time.monotonic() - began_s
    return [(cpu_s(pid) - before) / took_s for pid, before in zip(pids, before_s, strict=True)]


def main(nodes_count: int = NODES_COUNT, workers_count: int = WORKERS_COUNT) -> None:
    names = [f"n{number:02}@127.0.0.1" for number in range(nodes_count)]
    arguments = [str(nodes_count), str(workers_count)]
    with tempfile.TemporaryDirectory() as folder:
        os.environ |= {"ZMQCLUSTER_RUN_DIR": folder, "ZMQCLUSTER_COOKIE": "of the benchmark alone"}
        with (
            fleet(names, lambda name: [*PROGRAM, *arguments, name]) as nodes,
            dashboard() as (address, command_pid),
        ):
            print(address, flush=True)
            pids = [command_pid, *(each.pid for each in nodes.processes)]
            found = {"nobody looks": [shares(pids, None, TURN_S) for _ in range(TURNS_COUNT)]}
            page = Page(address)
            page.follow(1.0)
            found["a page is open"] = [shares(pids, page, TURN_S) for _ in range(TURNS_COUNT)]
            for when, turns in found.items():
                of_command, *of_nodes = map(statistics.median, zip(*turns, strict=True))
                of_node = statistics.median(of_nodes)
                print(f"{when:16} {of_node:6.2%} of a core for each node, {of_command:.2%} for the command")
            with contextlib.suppress(KeyboardInterrupt):
                nodes.processes[0].wait()


if __name__ == "__main__":
    counts = map(int, sys.argv[1:3])
    if len(sys.argv) > 3:
        zc.run(node, *counts, name=sys.argv[3], topologies=[zc.Local()])
    else:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        main(*counts)
