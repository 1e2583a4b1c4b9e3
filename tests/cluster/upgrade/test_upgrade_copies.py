"""Copies on two hosts in a rolling upgrade from the last release and in a rollback, under writes.

The test's node and ``b`` are on one host, ``c`` and ``d`` on another: two addresses of the loopback interface.
"""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.durable.donor_node import DONORS, give
from tests.support.node_process import ROOT, free_name
from tests.support.platforms import needs_loopback_network
from tests.support.releases import NEW, OLD, needs_release
from tests.support.running import run_real
from zmqcluster.stores.copies.store import CopiesStore

KEYS = [f"d{number}" for number in range(60)]
WITHIN_S = 60.0  # a machine may be busy
# The root comes last in the path, so that each interpreter imports its own release.
PROGRAM = f"""
import runpy, sys, zmqcluster
sys.path.append({str(ROOT)!r})
runpy.run_path({str(ROOT / "tests/support/durable/donor_node.py")!r}, run_name="__main__")
"""

pytestmark = [
    pytest.mark.cluster,
    needs_release,
    needs_loopback_network,
]


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(WITHIN_S):
        while not condition():
            await asyncio.sleep(0.01)


def test_upgrade_loss_of_a_host_and_rollback_lose_no_acknowledged_change(tmp_path: Path) -> None:
    here, b = free_name("a"), free_name("b")
    c, d = (free_name(letter).replace("127.0.0.1", "127.0.0.2") for letter in "cd")
    processes: dict[str, subprocess.Popen[bytes]] = {}
    told = dict.fromkeys(KEYS, 0)

    async def start(python: str, *names: str) -> None:
        """Start nodes; return when all agree on the holders, and every worker has been written since."""
        for name in names:
            processes[name] = subprocess.Popen([python, "-c", PROGRAM, name, "copies", here], cwd=tmp_path)
        store = zc.node().store
        assert isinstance(store, CopiesStore)
        await until(lambda: len(zc.nodes()) == 3 and len(store._core._holders.visible) == 3 and store.is_settled)
        before = dict(told)
        await until(lambda: all(told[key] > before[key] for key in KEYS))

    async def ended(*names: str) -> None:
        await until(lambda: all(processes[name].poll() is not None and name not in zc.nodes() for name in names))

    async def replace_each(python: str) -> None:
        for name in (c, b, d):
            processes[name].terminate()
            await ended(name)
            await start(python, name)

    async def kill(*names: str) -> None:
        for name in names:
            processes[name].kill()
        await ended(*names)

    async def keep_giving(key: str) -> None:
        while True:
            await give(key, told)  # fails if a total is less than what was acknowledged
            await asyncio.sleep(0.02)

    async def program() -> None:
        await zc.Supervisor.start_link([DONORS])
        async with asyncio.TaskGroup() as group:
            load = [group.create_task(keep_giving(key)) for key in KEYS]
            await start(OLD, b, c, d)
            await replace_each(NEW)
            await kill(c, d)
            await start(NEW, c, d)
            await replace_each(OLD)
            await kill(c, d)
            await start(OLD, c, d)
            for task in load:
                task.cancel()

    try:
        run_real(program, name=here, cookie=COOKIE, store="copies", timing=zc.Timing.local())
    finally:
        for process in processes.values():
            process.kill()
            process.wait(WITHIN_S)
