"""A process is called by its function in the log, in events and in inspections, also if that is not async."""

from functools import partial
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation


class Job:
    def run(self) -> None:
        raise ValueError("no data")

    def __call__(self) -> None:
        self.run()


def work(*_: object) -> None:
    Job().run()


@pytest.mark.parametrize(
    ("function", "name"), [(work, "work"), (Job().run, "Job.run"), (Job(), "Job"), (partial(work, 1), "work")]
)
def test_a_crash_names_the_function(function: Any, name: str, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        zc.spawn_monitor(function, name="import")
        await zc.receive(zc.Down)

    with Simulation(seed=1, nodes=1) as simulation:
        simulation.start("a", main)
        simulation.run_ms(10)
    assert f"({name}, import) crashed: ValueError('no data')" in caplog.text
