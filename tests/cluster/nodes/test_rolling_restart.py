"""Rolling restart as Kubernetes does it: SIGTERM to one node after the other, while clients call their workers."""

import asyncio
import http.client
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.forked_program import ForkedProgram
from tests.support.node_process import free_port
from tests.support.nodes.worker_node import NAMES, WORKERS, Saving, Worker
from tests.support.running import run_real
from zmqcluster.__main__ import main as command

pytestmark = pytest.mark.cluster

NODES = 5
WITHIN_S = 30.0
MOVED = (zc.NoProcessError, zc.ServerExited, zc.NoConnectionError)  # what a caller gets while its worker moves
WORKERS_OF = {f"{server.__name__}-{number}": server for server in (Worker, Saving) for number in range(10)}


class Pod:
    """A node with probes, which can be started again."""

    def __init__(self, name: str, peers: list[str], folder: Path) -> None:
        self.name = name
        self._port = free_port()
        self._log = folder / f"{name}.log"
        self._command = ["node", name, "--static", ",".join(peers), "--app", "tests.support.nodes.worker_node:Workers"]
        settings = {"ZMQCLUSTER_COOKIE": COOKIE, "ZMQCLUSTER_HEALTH": f"127.0.0.1:{self._port}"}
        self._environment = {**os.environ, **settings, "ZMQCLUSTER_RUN_DIR": str(folder)}
        self.start()

    def start(self) -> None:
        self.process = ForkedProgram(command, (self._command,), self._environment, self._log)

    def is_ready(self) -> bool:
        probe = http.client.HTTPConnection("127.0.0.1", self._port, timeout=5)
        try:
            probe.request("GET", "/ready")
            return probe.getresponse().status == 200
        except OSError:
            return False
        finally:
            probe.close()

    async def until_ready(self, is_ready: bool = True) -> None:
        async with asyncio.timeout(WITHIN_S):
            while await asyncio.to_thread(self.is_ready) != is_ready:
                await asyncio.sleep(0.01)

    async def until_ended(self) -> None:
        assert await asyncio.to_thread(self.process.wait, WITHIN_S) == 0, self._log.read_text()


class Clients:
    """Call a worker each, again and again. A call that fails is repeated once."""

    def __init__(self) -> None:
        self.answered: set[str] = set()
        self.failures: list[str] = []
        self._tasks = [asyncio.create_task(self._run(each)) for each in WORKERS_OF]

    async def _run(self, worker_id: str) -> None:
        while True:
            try:
                await self._call(worker_id)
            except MOVED as first:
                try:
                    await self._call(worker_id)
                except zc.ClusterError as second:
                    self.failures.append(f"{worker_id}: {first!r}, then {second!r}")
            await asyncio.sleep(0.02)

    async def _call(self, worker_id: str) -> None:
        worker = await WORKERS.ensure(worker_id, WORKERS_OF[worker_id], worker_id, name=NAMES.via(worker_id))
        assert await worker.think() == worker_id
        self.answered.add(worker_id)

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[list[Pod]]:
    names = [f"shop@127.0.0.1:{free_port()}" for _ in range(NODES)]
    pods = [Pod(name, names, tmp_path) for name in names]
    try:
        yield pods
    finally:
        for pod in pods:
            pod.process.close()


def test_five_nodes_restart_under_load_then_no_call_fails_that_was_repeated_once(pods: list[Pod]) -> None:
    async def main() -> None:
        await zc.Supervisor.start_link([NAMES, zc.ClusterSupervisor(WORKERS.scope, hosts=False)])
        await zc.joined(NODES, WITHIN_S)
        while len(WORKERS.members()) <= NODES:
            await asyncio.sleep(0.01)
        clients = Clients()
        for pod in pods:
            await asyncio.sleep(0.1)
            pod.process.terminate()
            await pod.until_ready(False)
            assert pod.process.returncode is None
            await pod.until_ended()
            pod.process.close()
            pod.start()
            await pod.until_ready()
            clients.answered.clear()
            async with asyncio.timeout(WITHIN_S):
                while len(clients.answered) < len(WORKERS_OF):
                    await asyncio.sleep(0.01)
        await clients.stop()
        assert clients.failures == []

    peers = [pod.name for pod in pods]
    run_real(main, name=f"web@127.0.0.1:{free_port()}", cookie=COOKIE, topologies=[zc.Static(peers)])
