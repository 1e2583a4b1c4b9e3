"""Workers in shards on OS processes that share a SQLite file."""

import asyncio
import itertools
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.durable.shard_node import TIMING, tallies, workers_count
from tests.support.node_process import ROOT, free_name
from tests.support.running import run_real
from zmqcluster import erpc

pytestmark = pytest.mark.cluster

KEYS = [f"k{number}" for number in range(100)]
WITHIN_S = 30.0  # a machine may be busy


def test_node_that_joins_gets_its_share_and_its_kill_loses_no_change(tmp_path: Path) -> None:
    here, other, store = free_name("here"), free_name("other"), str(tmp_path / "state.db")
    command = [sys.executable, "-c", "from tests.support.durable.shard_node import serve; serve()", store, other, here]
    processes: list[subprocess.Popen[bytes]] = []
    counts: Counter[str] = Counter()
    rounds = itertools.count()

    async def add(key: str, once: str | None) -> None:
        method = tallies[key].add.within(WITHIN_S)
        counts[key] += 1
        assert await (method if once is None else method.once(once))() == counts[key]

    async def add_to_all(*, is_once: bool = False) -> None:
        once = str(next(rounds)) if is_once else None
        await asyncio.gather(*(add(key, once) for key in KEYS))

    async def main() -> None:
        await zc.Supervisor.start_link([tallies])
        await add_to_all()
        processes.append(subprocess.Popen(command, cwd=ROOT))
        async with asyncio.timeout(WITHIN_S):
            while not any(node == other for _, node, _ in tallies.supervisor.which_children()):
                await add_to_all()
                await asyncio.sleep(0.01)
        await add_to_all()
        assert 0 < await erpc.call(other, workers_count) < len(KEYS)
        adding = asyncio.ensure_future(add_to_all(is_once=True))
        await asyncio.sleep(0)
        processes[0].kill()
        await adding
        await add_to_all()
        assert workers_count() == len(KEYS)

    try:
        run_real(main, name=here, cookie=COOKIE, topologies=[zc.Static([other])], store=store, timing=TIMING)
    finally:
        for process in processes:
            process.kill()
            process.wait(WITHIN_S)
