"""The recorder example on two hosts, through cuts and a ``kill -9``."""

import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.bus.recorder_example import Plant
from tests.support.netlab import Lab


@pytest.mark.parametrize("cut_s", [3, pytest.param(30, marks=pytest.mark.soak)])
def test_each_reading_is_stored_once_after_a_cut_and_a_kill_in_a_cut(cut_s: int, tmp_path: Path) -> None:
    with Lab(2) as lab, ExitStack() as stack:
        name = f"sensor@{lab['a'].address}"
        topologies = f'[{{type = "Static", names = ["{name}"]}}]'
        plant = Plant(tmp_path, stack, ZMQCLUSTER_RUN_DIR=str(lab.run_dir), ZMQCLUSTER_TOPOLOGIES=topologies)
        sensor = plant.start("sensor.py", name, prefix=lab["a"].prefix)
        recorder = plant.start("recorder.py", prefix=lab["b"].prefix)
        plant.check_recorded(sensor)

        lab.cut("a", "b")
        time.sleep(cut_s)
        lab.heal()
        plant.check_recorded(sensor)

        lab.cut("a", "b")
        recorder.kill()
        plant.start("recorder.py", prefix=lab["b"].prefix)
        time.sleep(cut_s)
        lab.heal()
        plant.check_recorded(sensor)
        assert "has lagged" not in plant.logs()
