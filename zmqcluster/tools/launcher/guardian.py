"""The guardian: a process that ends the programs if their launcher dies, even of SIGKILL.

    launcher ──a pipe──> guardian     the pipe closes ──> SIGTERM to the programs ──a grace period──> SIGKILL

Each line in the pipe is JSON: a program's name, and the state of its ``SessionStop``, or null if the program has ended.
The last line about a program counts. The guardian's script is support/system/sessions.py.

A pipe works on every POSIX system and covers grandchildren, unlike Linux's ``PR_SET_PDEATHSIG``.
"""

import json
import subprocess
import sys
from contextlib import suppress

from zmqcluster.support.system import sessions
from zmqcluster.support.system.sessions import SessionStop


class Guardian:
    """The launcher's end of the pipe. ``channel`` is the file of the programs' reports, in a temporary folder that the
    guardian deletes at its end.
    """

    def __init__(self, grace_s: float, channel: str = "") -> None:
        command = [sys.executable, "-I", "-S", sessions.__file__, str(grace_s), channel]
        self._process = subprocess.Popen(
            command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, start_new_session=True
        )

    def watch(self, name: str, stop: SessionStop | None) -> None:
        """Tell the guardian how far the stop of a program has come, or with None that the program has ended."""
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):  # somebody has killed the guardian, which is no reason to stop the programs
            self._process.stdin.write(f"{json.dumps([name, stop and stop.state()])}\n".encode())

    def close(self) -> None:
        """Wait for the guardian, which first ends the programs that are still running."""
        self._process.communicate()
