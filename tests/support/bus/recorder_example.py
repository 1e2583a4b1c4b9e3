"""The programs of the recorder example, and a comparison of what its sensor has printed with what is stored."""

from __future__ import annotations

import os
import re
import sqlite3
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from tests.support.cookie import COOKIE
from tests.support.logged_program import WITHIN_S, Program
from tests.support.node_process import ROOT

FOLDER = ROOT / "examples/recorder"
READING = r"(?m)^(\d+\.\d+)\n"


def printed_readings(sensor: Program) -> list[float]:
    return [float(each) for each in re.findall(READING, sensor.output())]


def await_readings(sensor: Program, count: int) -> None:
    """Wait until the sensor has published ``count`` more readings."""
    for _ in range(count):
        sensor.expect_new(READING)


class Plant:
    """Runs the programs in ``folder``, until ``stack`` is closed."""

    def __init__(self, folder: Path, stack: ExitStack, **variables: str) -> None:
        self._folder = folder
        self._stack = stack
        self._environment = os.environ | {"ZMQCLUSTER_COOKIE": COOKIE, **variables}
        self._programs: list[Program] = []

    def start(self, script: str, *arguments: str, prefix: Sequence[str] = ()) -> Program:
        command = [*prefix, sys.executable, str(FOLDER / script), *arguments]
        program = Program(command, self._folder, self._environment, self._folder / f"{len(self._programs)}.log")
        self._stack.callback(program.kill)
        self._programs.append(program)
        return program

    def logs(self) -> str:
        """Return the output of all programs, without the readings."""
        return "".join(re.sub(READING, "", program.output()) for program in self._programs)

    def stored_readings(self) -> list[float]:
        path = self._folder / "readings.db"
        if not path.exists():
            return []
        with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", timeout=WITHIN_S, uri=True)) as database:
            if not database.execute("SELECT * FROM sqlite_master").fetchall():
                return []
            return [value for (value,) in database.execute("SELECT value FROM readings ORDER BY rowid")]

    def check_recorded(self, sensor: Program) -> None:
        """Wait for the sensor's next reading, and assert that all up to that one are stored, once and in order."""
        await_readings(sensor, 1)
        printed = printed_readings(sensor)
        deadline_s = time.monotonic() + WITHIN_S
        while printed[-1] not in (stored := self.stored_readings()):
            assert time.monotonic() < deadline_s, f"the newest reading is not stored:\n{self.logs()}"
            time.sleep(0.05)
        wanted = set(printed)  # random floats, which do not repeat
        assert [value for value in stored if value in wanted] == printed, self.logs()
