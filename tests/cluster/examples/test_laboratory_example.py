"""The laboratory example: its own tests, and its programs as real processes."""

import os
import re
import signal
import sqlite3
import sys
import time
from contextlib import ExitStack, closing

import pytest

from tests.support.cookie import COOKIE
from tests.support.logged_program import WITHIN_S, Program
from tests.support.node_process import ROOT
from tests.support.readme import run_python

pytestmark = pytest.mark.cluster

FOLDER = ROOT / "examples/laboratory"


@pytest.fixture
def start(tmp_path):
    environment = os.environ | {"ZMQCLUSTER_COOKIE": COOKIE, "ZMQCLUSTER_RUN_DIR": str(tmp_path / "run")}
    programs = []

    def start(script, *arguments):
        command = [sys.executable, str(FOLDER / script), *arguments]
        programs.append(Program(command, tmp_path, environment, tmp_path / f"{len(programs)}.log", handle_ctrl_c))
        stack.callback(programs[-1].kill)
        return programs[-1]

    with ExitStack() as stack:
        yield start


def handle_ctrl_c():
    """A shell starts its background jobs with SIGINT ignored."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def await_temperature(folder, celsius):
    """Wait until the recorder's newest reading is near ``celsius``."""
    deadline_s = time.monotonic() + WITHIN_S
    while abs(newest_reading(folder / "readings.db") - celsius) > 1:
        assert time.monotonic() < deadline_s, f"the oven has not reached {celsius}"
        time.sleep(0.05)


def newest_reading(path):
    with closing(sqlite3.connect(path, timeout=WITHIN_S)) as database:
        if not database.execute("SELECT * FROM sqlite_master").fetchall():
            return 0
        return database.execute("SELECT coalesce(value, 0), max(rowid) FROM readings").fetchone()[0]


def test_its_own_tests_pass():
    ran = run_python("-m", "pytest", "-p", "no:cacheprovider", str(FOLDER), timeout_s=300)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def test_it_has_no_thread_queue_or_watchdog():
    for name in ("driver", "controller", "panel", "recorder"):
        source = (FOLDER / f"{name}.py").read_text(encoding="utf-8")
        assert not re.search(r"threading|Queue|create_task|sleep|monotonic", source), name


def test_control_continues_after_the_death_of_the_driver(start, tmp_path):
    driver = start("driver.py")
    start("recorder.py")
    panel = start("panel.py", "target", "26")
    controller = start("controller.py")
    controller.expect("the target is 26.0")
    assert panel.process.wait(WITHIN_S) == 0, panel.output()
    await_temperature(tmp_path, 26)

    controller.skip_output()
    driver.kill()
    controller.expect("ALARM: the driver is gone")
    start("panel.py", "target", "32")
    start("driver.py")
    controller.expect("the driver is running")
    await_temperature(tmp_path, 32)
    assert controller.stop() == 0


def test_scan_ends_with_its_caller(start):
    driver = start("driver.py")
    for number in (signal.SIGINT, signal.SIGKILL):
        panel = start("panel.py", "scan", "10000")
        panel.expect(r"2/10000: 0\.117 at 410 nm")
        driver.skip_output()
        panel.process.send_signal(number)
        driver.expect("the lamp is off")
        assert "Traceback" not in panel.output() + driver.output()
