"""Durable workers on real nodes, of which one is killed under load: no acknowledged change is lost."""

import asyncio
import os
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.durable.donor_node import DONORS, give
from tests.support.node_process import ROOT, free_name
from tests.support.running import run_real

pytestmark = pytest.mark.cluster

KEYS = [f"d{number}" for number in range(60)]
WITHIN_S = 30.0  # a machine may be busy


def test_a_node_is_killed_under_load_then_every_acknowledged_change_is_there(tmp_path: Path) -> None:
    here, *others = (free_name(letter) for letter in "abc")
    store = str(tmp_path / "state.db")
    told = dict.fromkeys(KEYS, 0)

    async def main() -> None:
        await zc.Supervisor.start_link([DONORS])
        await zc.joined(2, WITHIN_S)
        await asyncio.gather(*(give(key, told) for key in KEYS))
        homes = await asyncio.gather(*(DONORS[key].where() for key in KEYS))
        assert set(homes) == {here, *others}
        until_s = time.monotonic() + 1.0

        async def keep_giving(key: str) -> None:
            while time.monotonic() < until_s:
                await give(key, told)

        load = asyncio.gather(*(keep_giving(key) for key in KEYS))
        await asyncio.sleep(0.3)
        os.kill(processes[0].pid, signal.SIGKILL)
        await load
        async with asyncio.timeout(WITHIN_S):
            totals = await asyncio.gather(*(DONORS[key].give(0) for key in KEYS))
        assert all(total >= told[key] for key, total in zip(KEYS, totals, strict=True))

    command = [sys.executable, "-m", "tests.support.durable.donor_node"]
    processes = [
        subprocess.Popen([*command, name, store, here, *(each for each in others if each != name)], cwd=ROOT)
        for name in others
    ]
    try:
        run_real(main, name=here, cookie=COOKIE, store=store, timing=zc.Timing.local(), topologies=[zc.Static(others)])
    finally:
        for process in processes:
            process.kill()
            process.wait(WITHIN_S)
    with closing(sqlite3.connect(store)) as database:
        assert database.execute("PRAGMA integrity_check").fetchone() == ("ok",)
    assert sum(told.values()) > 3 * len(KEYS)
