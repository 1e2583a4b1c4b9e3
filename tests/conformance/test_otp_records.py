"""Random scenarios of supervisors and processes, compared with their records on OTP 25, event by event.

``python -m tests.support.otp.record`` draws and records them. They are replayed in virtual time.
"""

import json
import logging

import pytest

from tests.support.otp.processes import replay_processes
from tests.support.otp.record import PROCESSES, SUPERVISORS
from tests.support.otp.trees import replay
from tests.support.running import run


@pytest.fixture(autouse=True)
def no_reports(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL, "zmqcluster")


def test_supervisors_behave_as_recorded_on_otp() -> None:
    records = json.loads(SUPERVISORS.read_text())
    assert sum(len(record["steps"]) for record in records) > 500
    for record in records:
        assert run(replay, record["tree"], record["steps"]) == record["otp"], json.dumps(record["tree"])


def test_processes_behave_as_recorded_on_otp() -> None:
    """Links, monitors, aliases, names, trapping and exit signals."""
    records = json.loads(PROCESSES.read_text())
    assert sum(len(record["steps"]) for record in records) > 2000
    for record in records:
        assert run(replay_processes, record["steps"]) == record["otp"], record["steps"]
