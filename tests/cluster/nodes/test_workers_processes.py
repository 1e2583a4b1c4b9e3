"""ClusterSupervisor and ClusterRegistry with OS processes that are killed, stopped and restarted."""

import asyncio
import signal
import subprocess
import sys
from collections.abc import Awaitable, Callable

import pytest

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.node_process import ROOT, free_name
from tests.support.nodes.worker_node import NAMES, WORKERS, Worker, running
from tests.support.running import run_real
from zmqcluster import erpc

pytestmark = pytest.mark.cluster

IDS = [f"w{number:03}" for number in range(300)]
WITHIN_S = 20.0  # a machine may be busy


class OtherNodes:
    """The other nodes, each in an OS process of its own."""

    def __init__(self, here: str, names: list[str]) -> None:
        self.names = names
        self._here = here
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        for name in names:
            self.start(name)

    def start(self, name: str) -> None:
        peers = [each for each in (self._here, *self.names) if each != name]
        command = [sys.executable, "-c", "from tests.support.nodes.worker_node import serve; serve()", name, *peers]
        self._processes[name] = subprocess.Popen(command, cwd=ROOT)

    def send_signal(self, name: str, number: signal.Signals) -> None:
        self._processes[name].send_signal(number)

    async def end(self, name: str, number: signal.Signals = signal.SIGKILL) -> None:
        """Send a signal, and wait for the end of the process without blocking the event loop."""
        self.send_signal(name, number)
        await asyncio.to_thread(self._processes[name].wait, WITHIN_S)

    def kill_all(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait(WITHIN_S)


async def problems(nodes: list[str]) -> list[str]:
    """Return the workers of this node and ``nodes`` that do not run once under their name."""
    tables = [running(), *[await erpc.call(node, running) for node in nodes]]
    found = []
    for worker_id in IDS:
        pids = [table[worker_id] for table in tables if worker_id in table]
        if len(pids) != 1 or NAMES.whereis(worker_id) != pids[0]:
            found.append(f"{worker_id}: runs at {pids}, found at {NAMES.whereis(worker_id)}")
    return found


async def settled(nodes: list[str]) -> None:
    """Wait until ``nodes`` are connected and each worker runs once under its name."""
    found = ["not checked"]
    try:
        async with asyncio.timeout(WITHIN_S):
            while found:
                await asyncio.sleep(0.02)
                found = await problems(nodes) if zc.nodes() == sorted(nodes) else [f"connected to {zc.nodes()}"]
    except TimeoutError:
        raise AssertionError(f"{len(found)} problems after {WITHIN_S} s: {found[:5]}") from None


async def ensure_all() -> None:
    workers = await asyncio.gather(*(WORKERS.ensure(each, Worker, each, name=NAMES.via(each)) for each in IDS))
    assert await asyncio.gather(*(worker.whoami() for worker in workers)) == IDS


def run(test: Callable[[OtherNodes], Awaitable[None]]) -> None:
    """Run ``test`` on a node of this process with three connected nodes, after all workers have started."""
    here, names = free_name("here"), [free_name(each) for each in ("b", "c", "d")]
    others = OtherNodes(here, names)

    async def main() -> None:
        await zc.Supervisor.start_link([NAMES, WORKERS])
        await zc.joined(len(names), WITHIN_S)
        while len(WORKERS.members()) <= len(names):
            await asyncio.sleep(0.01)
        await ensure_all()
        await test(others)

    try:
        run_real(main, name=here, cookie=COOKIE, topologies=[zc.Static(names)], timing=zc.Timing.local())
    finally:
        others.kill_all()


def test_nodes_killed_right_after_ensure_and_restarted_then_each_worker_runs_once() -> None:
    async def test(others: OtherNodes) -> None:
        b, c, d = others.names
        await others.end(b)
        others.start(b)
        await settled(others.names)
        await others.end(c)
        await others.end(d)
        await settled([b])
        others.start(c)
        others.start(d)
        await settled(others.names)

    run(test)


def test_workers_of_a_frozen_node_fail_over() -> None:
    """A signal freezes the node. After it resumes, each worker runs once."""

    async def test(others: OtherNodes) -> None:
        b, c, d = others.names
        others.send_signal(b, signal.SIGSTOP)
        await settled([c, d])
        others.send_signal(b, signal.SIGCONT)
        await settled(others.names)

    run(test)


def test_node_stops_gracefully_while_another_is_killed_then_each_worker_runs_once() -> None:
    async def test(others: OtherNodes) -> None:
        b, c, d = others.names
        others.send_signal(b, signal.SIGTERM)
        await others.end(c)
        await others.end(b, signal.SIGTERM)
        await settled([d])
        await others.end(d, signal.SIGTERM)
        await settled([])

    run(test)
