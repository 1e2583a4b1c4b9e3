"""The recorder example on one host. tests/netlab/test_recorder.py has it on two, through a cut."""

import signal
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.bus.recorder_example import FOLDER, Plant, await_readings
from tests.support.node_process import free_name

pytestmark = pytest.mark.cluster


@pytest.fixture
def plant(tmp_path: Path) -> Iterator[Plant]:
    with ExitStack() as stack:
        yield Plant(tmp_path, stack, ZMQCLUSTER_RUN_DIR=str(tmp_path / "run"))


def test_recorder_is_short() -> None:
    assert len((FOLDER / "recorder.py").read_text(encoding="utf-8").splitlines()) <= 25


def test_each_reading_is_stored_once_after_a_late_start_a_kill_and_a_pause(plant: Plant) -> None:
    sensor = plant.start("sensor.py")
    await_readings(sensor, 3)
    recorder = plant.start("recorder.py")
    plant.check_recorded(sensor)

    recorder.kill()
    await_readings(sensor, 3)
    recorder = plant.start("recorder.py")
    plant.check_recorded(sensor)

    recorder.process.send_signal(signal.SIGSTOP)
    await_readings(sensor, 30)  # for longer than the silence timeout
    recorder.process.send_signal(signal.SIGCONT)
    plant.check_recorded(sensor)
    assert "has lagged" not in plant.logs()


def test_readings_of_a_sensor_that_restarts_under_its_name_are_no_duplicates(plant: Plant) -> None:
    name = free_name("sensor")
    plant.start("recorder.py")
    for _ in range(2):
        sensor = plant.start("sensor.py", name)
        plant.check_recorded(sensor)
        sensor.kill()
