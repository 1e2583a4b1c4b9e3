"""One run of a program: its main process, and all that the main process starts.

Each program has its own session, so that the terminal's Ctrl-C and hangup reach only the launcher.
"""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from zmqcluster.support.system import sessions
from zmqcluster.support.system.sessions import SessionMember, SessionStop

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@dataclass(frozen=True, slots=True)
class ProgramSpec:
    """How to start a program."""

    name: str
    arguments: Sequence[str]
    environment: Mapping[str, str]  # in addition to that of the launcher
    output: int | None = None  # the descriptor for stdout and stderr; None shares all three streams of the launcher
    is_shell: bool = False  # the main process is a shell that waits for its commands after SIGTERM


class ProgramRun:
    """The constructor starts the program, and raises OSError if that fails."""

    def __init__(self, spec: ProgramSpec, guardian: Guardian) -> None:
        self._spec = spec
        self._guardian = guardian
        self._shell = os.path.realpath(spec.arguments[0]) if spec.is_shell else None
        self.is_stopping = False
        self._is_killed = False
        # Until the child has its own session, it gets the terminal's signals, and would run the launcher's handlers.
        self._mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
        try:
            self._process = subprocess.Popen(
                spec.arguments,
                env={**os.environ, **spec.environment},
                stdin=None if spec.output is None else subprocess.DEVNULL,
                stdout=spec.output,
                stderr=spec.output,
                start_new_session=True,
                preexec_fn=self._prepare_child,
            )
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)
        self.pid = self._process.pid
        self._stop = SessionStop(self.pid, self._shell)

    def _prepare_child(self) -> None:
        """The child itself reports to the guardian, so that the launcher can be killed at any moment."""
        signal.signal(signal.SIGPIPE, signal.SIG_IGN)  # in case the guardian is gone
        self._guardian.watch(self._spec.name, SessionStop(os.getpid(), self._shell))
        for number in (*STOP_SIGNALS, signal.SIGPIPE):
            signal.signal(number, signal.SIG_IGN)  # this discards a pending signal
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)

    def poll(self) -> int | None:
        """Return the exit code of the main process, or None while it runs."""
        return self._process.poll()

    def add_importer(self, pid: int) -> None:
        self._stop.add_importer(pid)

    def terminate(self) -> None:
        """Begin the stop, which ``continue_stop`` performs."""
        self.is_stopping = True

    def continue_stop(self, members: Mapping[int, SessionMember]) -> bool:
        """Signal the processes whose turn has come, and return whether any is left."""
        if self._stop.terminate(members):
            self._guardian.watch(self._spec.name, self._stop)
        return bool(members) and not self._is_killed

    def kill(self) -> None:
        self._is_killed = True
        self._stop.kill()


# --- the guardian: a process that ends the programs if their launcher dies, even of SIGKILL
#
#     launcher ──a pipe──> guardian     the pipe closes ──> SIGTERM to the programs ──a grace period──> SIGKILL
#
# Each line in the pipe is JSON: a program's name, and the state of its ``SessionStop``, or null if the program has
# ended. The last line about a program counts. The guardian's script is support/system/sessions.py.
#
# A pipe works on every POSIX system and covers grandchildren, unlike Linux's ``PR_SET_PDEATHSIG``.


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
