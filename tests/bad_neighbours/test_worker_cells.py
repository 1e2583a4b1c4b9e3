"""What the workers of a node share, against a worker that misbehaves. README.md explains what a cell asserts.

One run serves the four cells of a column. What needs real threads or descriptors runs in one process: real_node.py.
"""

import asyncio
import json
import logging
import os
import subprocess
import sys
from functools import partial

import pytest

import zmqcluster as zc
from tests.bad_neighbours import real_node, workers
from tests.bad_neighbours.workers import PLACES, SHARED, Program, Scene, ask_bystander, culprits
from tests.support.layouts import both_layouts
from tests.support.node_process import ROOT, free_name
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import Simulation

KILLS_MAX = 20
ASKS_COUNT = 6
ASK_EVERY_S = 15
STEP_TIMEOUT_S = 30
CULPRIT = "mallet"

# The longest wait of a bystander, in seconds.
UNHARMED = dict.fromkeys(SHARED, 1)
RESTARTED = dict.fromkeys(SHARED, 20)
BOUNDS_S = {
    ("hangs", "handler"): UNHARMED,
    ("hangs", "init"): UNHARMED | {"limit": 90},
    ("hangs", "step"): UNHARMED | {"limit": STEP_TIMEOUT_S + 5},
    ("kills its node", "handler"): RESTARTED,
    ("kills its node", "init"): RESTARTED,
    ("kills its node", "step"): RESTARTED | {"limit": 60},  # until the job's fifth loss
    ("is corrupt", "state"): UNHARMED | {"limit": 20},
}


class Run:
    """The node a has the workers, and is restarted whenever it dies."""

    def __init__(self, cluster: Simulation, scene: Scene) -> None:
        self.cluster = cluster
        self.scene = scene
        self.is_doomed = False
        self.is_repaired = False
        self.intact = None
        self.kills_count = 0

    async def hang(self):
        while not self.is_repaired:
            await asyncio.sleep(1)

    async def kill_node(self):
        self.is_doomed = True
        await zc.forever()

    async def corrupt_state(self):
        self.intact = await self.replace_state(lambda state: state[:-9])

    async def replace_state(self, edit):
        key, store = Key("culprits", CULPRIT), zc.node().store
        (saved,) = await store.load([key])
        assert await store.save([Change(key, "disk", saved.revision, saved.version, edit(saved.state), 1)]) == [True]
        return saved.state

    async def give_work(self, jobs_count):
        for _ in range(jobs_count):
            await culprits[CULPRIT].export.start(2, STEP_TIMEOUT_S)
        await culprits[CULPRIT].take_letter.enqueue.after(1)()
        await asyncio.sleep(0.5)

    def begin_trouble(self, trouble, place):
        if place == "state":
            self.cluster.run_on("a", self.corrupt_state)
        else:
            self.scene.troubles[CULPRIT, place] = self.hang if trouble == "hangs" else self.kill_node
        self.is_doomed = place in ("init", "state")  # both show at the next start
        self.run_s(3)

    def repair(self):
        self.is_repaired = True
        self.scene.troubles.clear()
        if self.intact is not None:
            self.cluster.run_on("a", partial(self.replace_state, lambda _: self.intact))

    def run_s(self, seconds):
        for _ in range(seconds * 4):
            if self.is_doomed:
                self.is_doomed = False
                self.kills_count += 1
                assert self.kills_count <= KILLS_MAX
                self.cluster.crash("a")
                self.cluster.run_ms(1_000)
                self.cluster.restart("a")
            self.cluster.run_ms(250)


@both_layouts
@pytest.mark.parametrize(("trouble", "place"), BOUNDS_S)
def test_column_in_virtual_time(trouble, place, monkeypatch, caplog):
    caplog.set_level(logging.WARNING, "zmqcluster")
    scene = Scene()
    monkeypatch.setattr(workers, "scene", scene)
    with Simulation(1, ["a"], clients=["web"], timing=zc.Timing.lan()) as cluster:
        run = Run(cluster, scene)
        cluster.start("a", Program)
        cluster.start("web", Program)
        cluster.run_ms(1_000)
        # Two jobs take the whole limit. Those of a handler that hangs keep their permits, so one must be left over.
        jobs_count = 1 if (trouble, place) == ("hangs", "handler") else 2
        cluster.run_on("a", partial(run.give_work, jobs_count))
        run.begin_trouble(trouble, place)
        for number in range(ASKS_COUNT):
            cluster.spawn("web", ask_bystander, f"ada {number}")
            run.run_s(ASK_EVERY_S)
        run.run_s(30)
        waits_s = {row: max(scene.waits_s(row)) for row in SHARED}
        assert all(waits_s[row] <= bound_s for row, bound_s in BOUNDS_S[trouble, place].items()), waits_s
        assert f"culprits {CULPRIT!r}" in caplog.text
        if place == "state":
            assert caplog.text.count("last message: 'init'") <= 3  # one crash report a minute

        run.repair()
        cluster.eventually(lambda: is_accounted_for(scene, caplog.messages), 600_000, step_ms=5_000)


def is_accounted_for(scene, messages):
    """Whether the culprit's letter and jobs have finished, or are kept for an operator, as the log says."""
    about = [each for each in messages if each.startswith(f"culprits {CULPRIT!r}")]
    is_letter_safe = (CULPRIT, "letter") in scene.finished or any("is parked" in each for each in about)
    is_job_safe = (CULPRIT, "job") in scene.finished or any("kept for a retry" in each for each in about)
    return is_letter_safe and is_job_safe


@pytest.mark.cluster
@pytest.mark.skipif(sys.platform != "linux", reason="needs CPU clocks for threads")
@pytest.mark.always
def test_columns_in_a_real_process(tmp_path):
    environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": str(tmp_path), "ZMQCLUSTER_COOKIE": "neighbours"}
    command = [sys.executable, "-m", real_node.__name__, free_name("a"), str(tmp_path / "state.db")]
    ran = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=300)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert json.loads(ran.stdout) == [f"{trouble} in {place}" for trouble in real_node.TROUBLES for place in PLACES]
