"""Real programs that take their commands as lines of input, and write a journal. See journal.py."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.bus.journal import Event, JournalReader
from tests.support.forked_program import ROOT

WITHIN_S = 60.0
LEFT_OUT = ("ZMQCLUSTER_", "XDG_", "PYTHONDONTWRITEBYTECODE")  # variables; without bytecode a start is far slower


def wait_for[T](condition: Callable[[], T], what: str, within_s: float = WITHIN_S, step_s: float = 0.05) -> T:
    """Return the first true result of ``condition``."""
    deadline_s = time.monotonic() + within_s
    while not (result := condition()):
        assert time.monotonic() < deadline_s, f"waited {within_s} s for {what}"
        time.sleep(step_s)
    return result


class Program:
    def __init__(self, label: str, process: subprocess.Popen[bytes], journal: JournalReader) -> None:
        self.label = label
        self.process = process
        self.journal = journal

    def tell(self, *words: object) -> None:
        assert self.process.stdin is not None
        os.write(self.process.stdin.fileno(), f"{' '.join(map(str, words))}\n".encode())

    def expect(self, kind: str, since_s: float = 0.0) -> Event:
        """Wait for the first such event."""
        return wait_for(lambda: self.journal.find(kind, since_s=since_s), f"{kind!r} of {self.label}")[0]

    @contextmanager
    def suspended(self) -> Iterator[float]:
        """Yield the time at which it was suspended."""
        since_s = time.monotonic()
        self.process.send_signal(signal.SIGSTOP)
        try:
            os.waitpid(self.process.pid, os.WUNTRACED)
            yield since_s
        finally:
            self.process.send_signal(signal.SIGCONT)

    def stop(self, within_s: float = WITHIN_S) -> None:
        """End its input, and wait for its exit."""
        self.process.communicate(timeout=within_s)
        assert self.process.returncode == 0, f"{self.label} has exited with {self.process.returncode}"


class Programs(ExitStack):
    """Starts a module of tests/support/bus, with a label as its first argument. It kills all at the end."""

    def __init__(self, module: str, folder: Path) -> None:
        super().__init__()
        self._module = f"tests.support.bus.{module}"
        self._folder = folder
        (folder / "tests").symlink_to(ROOT / "tests")  # in ROOT, an earlier release would import this one

    def environment(self, host: str = "run") -> dict[str, str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(LEFT_OUT)}
        return inherited | {"HOME": str(self._folder), "ZMQCLUSTER_RUN_DIR": str(self._folder / host)}

    def start(self, label: str, *arguments: object, host: str = "run", python: str = sys.executable) -> Program:
        """Programs of one ``host`` share a run directory. The label is the name of the journal."""
        journal = JournalReader(self._folder / label)
        command = [python, "-m", self._module, label, *map(str, arguments)]
        process = subprocess.Popen(command, cwd=self._folder, env=self.environment(host), stdin=subprocess.PIPE)
        self.enter_context(process)
        self.callback(process.kill)
        return Program(label, process, journal)
