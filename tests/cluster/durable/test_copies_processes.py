"""Durable workers with copies in the memory of real nodes, of which two are killed: no acknowledged change is lost."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.durable.donor_node import DONORS, give
from tests.support.node_process import ROOT, free_name
from tests.support.running import run_real
from zmqcluster.__main__ import main
from zmqcluster.stores.copies.store import CopiesStore

pytestmark = pytest.mark.cluster

KIND = "test process donors"
KEYS = [f"d{number}" for number in range(60)]
WITHIN_S = 30.0  # a machine may be busy


async def copied() -> None:
    """Wait until each state has two copies on the nodes that are left."""
    store = zc.node().store
    assert isinstance(store, CopiesStore)
    while not store.is_settled:
        await asyncio.sleep(0.01)


def test_acknowledged_changes_survive_two_successive_kills_under_load() -> None:
    here, *others = (free_name(letter) for letter in "abc")
    told = dict.fromkeys(KEYS, 0)

    async def program() -> None:
        await zc.Supervisor.start_link([DONORS])
        await zc.joined(2, WITHIN_S)
        await asyncio.gather(*(give(key, told) for key in KEYS))

        async def keep_giving(key: str) -> None:
            while True:
                await give(key, told)

        load = [asyncio.create_task(keep_giving(key)) for key in KEYS]
        async with asyncio.timeout(WITHIN_S):
            for process, nodes_left in zip(processes, (1, 0), strict=True):
                await copied()
                before = sum(told.values())
                while sum(told.values()) < before + 5 * len(KEYS):
                    await asyncio.sleep(0.01)
                os.kill(process.pid, signal.SIGKILL)
                while len(zc.nodes()) > nodes_left:
                    await asyncio.sleep(0.01)
        for task in load:
            task.cancel()
        async with asyncio.timeout(WITHIN_S):
            totals = await asyncio.gather(*(DONORS[key].give.once("total")(0) for key in KEYS))
        assert all(total >= told[key] for key, total in zip(KEYS, totals, strict=True))

    command = [sys.executable, "-m", "tests.support.durable.donor_node"]
    processes = [
        subprocess.Popen([*command, name, "copies", here, *(each for each in others if each != name)], cwd=ROOT)
        for name in others
    ]
    try:
        run_real(
            program, name=here, cookie=COOKIE, store="copies", timing=zc.Timing.local(), topologies=[zc.Static(others)]
        )
    finally:
        for process in processes:
            process.kill()
            process.wait(WITHIN_S)


def test_states_in_the_memory_of_a_cluster_are_printed_and_imported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    names = [free_name(letter) for letter in "ab"]
    command = [sys.executable, "-m", "tests.support.durable.donor_node"]
    processes = [
        subprocess.Popen([*command, name, "copies", *(each for each in names if each != name)], cwd=ROOT)
        for name in names
    ]
    store = ["--node", names[0], "--cookie", COOKIE]
    (tmp_path / "states.jsonl").write_text(
        "\n".join(json.dumps({"kind": KIND, "name": key, "version": 1, "state": {"total": 7}}) for key in KEYS)
    )
    try:
        run_real(wait_for_nodes, names, name=free_name("c"), cookie=COOKIE, hidden=True)
        assert main(["states", "--import", str(tmp_path / "states.jsonl"), *store]) == 0
        assert main(["states", KIND, *store]) == 0
        assert [json.loads(line)["name"] for line in capsys.readouterr().out.splitlines()] == sorted(KEYS)
        assert main(["states", KIND, "d7", *store]) == 0
        assert json.loads(capsys.readouterr().out)["state"] == {"total": 7}
    finally:
        for process in processes:
            process.kill()
            process.wait(WITHIN_S)


async def wait_for_nodes(names: list[str]) -> None:
    async with asyncio.timeout(WITHIN_S):
        for name in names:
            while not await zc.connect(name):
                await asyncio.sleep(0.05)
