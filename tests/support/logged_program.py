"""A program with its output and its log in one file, in which a test waits for text."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

WITHIN_S = 40


class Program:
    """``enter`` runs in the new process before the command, for example to move it to a host of the lab."""

    def __init__(
        self,
        command: Sequence[str],
        folder: Path,
        environment: Mapping[str, str],
        log: Path,
        enter: Callable[[], None] | None = None,
    ) -> None:
        self.log = log
        self._seen_count = 0
        with log.open("wb") as output:
            self.process = subprocess.Popen(
                command, cwd=folder, env=environment, stdout=output, stderr=output, preexec_fn=enter
            )

    def output(self) -> str:
        return self.log.read_text(encoding="utf-8")

    def skip_output(self) -> None:
        self._seen_count = len(self.output())

    def expect(self, pattern: str) -> None:
        deadline_s = time.monotonic() + WITHIN_S
        while True:
            has_ended = self.process.poll() is not None
            if re.search(pattern, self.output()[self._seen_count :]):
                return
            assert not has_ended, self.output()
            assert time.monotonic() < deadline_s, f"no {pattern!r} in {self.log}:\n{self.output()}"
            time.sleep(0.05)

    def expect_new(self, pattern: str) -> None:
        self.skip_output()
        self.expect(pattern)

    def stop(self) -> int:
        """Send SIGTERM, and return the exit status."""
        self.process.terminate()
        return self.process.wait(WITHIN_S)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
