"""The guardian: a process that ends the programs if their launcher dies, even of SIGKILL.

    launcher ──a pipe──> guardian     the pipe closes ──> SIGTERM to the programs ──a grace period──> SIGKILL

Each line in the pipe is ``GROUP TARGET NAME``: a program's process group, the pid to which SIGTERM must be sent, and
the program's name. ``TARGET`` is negative for the whole group, and 0 if the program has had its SIGTERM. ``GROUP`` is 0
if the program has ended. The last line about a program counts.

A pipe works on every POSIX system and covers grandchildren, unlike Linux's ``PR_SET_PDEATHSIG``. This file also runs
as the guardian's script, so it imports only the standard library.
"""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress

__all__ = ["Guardian", "send_signal"]

POLL_S = 0.05


def send_signal(target: int, number: int) -> bool:
    """Signal a process, or the process group ``-target``. Return whether it exists, and may be signalled."""
    try:
        os.kill(target, number)
    except (ProcessLookupError, PermissionError):  # macOS raises the second for a group of zombies
        return False
    return True


class Guardian:
    """The launcher's end of the pipe. At its end, the guardian also deletes ``temporary_files``."""

    def __init__(self, grace_s: float, temporary_files: Sequence[str] = ()) -> None:
        command = [sys.executable, "-I", "-S", __file__, str(grace_s), *temporary_files]
        self._process = subprocess.Popen(
            command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, start_new_session=True
        )

    def watch(self, name: str, group: int, target: int) -> None:
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):  # somebody has killed the guardian, which is no reason to stop the programs
            self._process.stdin.write(f"{group} {target} {name}\n".encode())

    def forget(self, name: str) -> None:
        self.watch(name, 0, 0)

    def close(self) -> None:
        """Wait for the guardian, which first ends the programs that are still running."""
        self._process.communicate()


def _guard(grace_s: float, temporary_files: Sequence[str]) -> None:
    programs: dict[bytes, tuple[int, int]] = {}
    for line in sys.stdin.buffer:
        group, target, name = line.rstrip().split(maxsplit=2)
        programs[name] = (int(group), int(target))
        if int(group) == 0:
            del programs[name]

    with suppress(OSError):  # the terminal may be gone too
        for name in programs:
            if select.select([], [2], [], 0)[1]:  # a full pipe must not hold up the guardian
                os.write(2, name + b": the parent process is gone, so the program is stopped\n")
    _end_groups(dict(programs.values()), grace_s)
    for path in temporary_files:
        with suppress(FileNotFoundError):
            os.remove(path)


def _end_groups(targets: dict[int, int], grace_s: float) -> None:
    for target in targets.values():
        if target != 0:
            send_signal(target, signal.SIGTERM)
    deadline_s = time.monotonic() + grace_s
    while targets and time.monotonic() < deadline_s:
        time.sleep(POLL_S)
        for group, target in list(targets.items()):
            if not send_signal(-group, 0):
                del targets[group]
            elif target > 0 and not send_signal(target, 0):  # the main process has left others behind
                targets[group] = 0
                send_signal(-group, signal.SIGTERM)
    for group in targets:
        send_signal(-group, signal.SIGKILL)


if __name__ == "__main__":
    _guard(float(sys.argv[1]), sys.argv[2:])
