"""``python -m zmqcluster up`` in a process of its own, with its output in a file."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.logged_program import WITHIN_S, Program

UP = [sys.executable, "-m", "zmqcluster", "up"]


def await_true(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + WITHIN_S
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)


def living(sessions: list[int]) -> list[int]:
    """Return the processes of these sessions, without zombies."""
    rows = map(str.split, subprocess.check_output(["ps", "-A", "-o", "pid=,stat="], text=True).splitlines())
    found = []
    for pid, state in rows:
        with suppress(ProcessLookupError, PermissionError):
            if os.getsid(int(pid)) in sessions and not state.startswith("Z"):
                found.append(int(pid))
    return found


class Up(Program):
    def pids(self, name: str = r"\S+") -> list[int]:
        """Return the pids of all starts so far, of one program or of all. Each is also a session."""
        return [int(pid) for pid in re.findall(rf"\| {name} started with pid (\d+)\n", self.output())]

    def lines_of(self, name: str) -> list[str]:
        return re.findall(rf"^{name} +\| (.*)$", self.output(), re.MULTILINE)

    def stopped(self) -> list[str]:
        """Return the entries of the programs, in the order in which they have stopped."""
        return re.findall(r"\| (\S+)\.\d+ has stopped", self.output())

    def interrupt(self) -> None:
        """Signal the launcher's process group, as a terminal does at Ctrl-C."""
        os.killpg(self.process.pid, signal.SIGINT)

    def wait(self) -> int:
        """Return the exit status, and check that no process is left."""
        status = self.process.wait(WITHIN_S)
        await_true(lambda: not living(self.pids()))
        return status


@contextmanager
def up(folder: Path, *arguments: str, **variables: str) -> Iterator[Up]:
    """Run the launcher in ``folder``, with a run directory of its own unless ``variables`` name one."""
    with tempfile.TemporaryDirectory(prefix="zc-") as run_dir:  # the paths of pytest are too long for sockets
        environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": run_dir, **variables}
        launcher = Up([*UP, *arguments], folder, environment, folder / "log", enter=os.setsid)
        try:
            yield launcher
        finally:
            launcher.kill()
            for pid in living(launcher.pids()):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
