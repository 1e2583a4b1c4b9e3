"""The process group of one program: its main process, and all that the main process starts.

Each program has its own session, so that the terminal's Ctrl-C and hangup reach only the launcher.

SIGTERM goes to the main process first, as with ``KillMode=mixed`` of systemd, because a program may need its children
in order to stop gracefully. The other processes get SIGTERM when the main process has exited. No process gets SIGTERM
twice, because many programs abandon their work at the second signal.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from zmqcluster.support.system.processes import has_only_zombies
from zmqcluster.tools.launcher.guardian import Guardian, send_signal

__all__ = ["STOP_SIGNALS", "ProcessGroup", "ProgramSpec"]

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@dataclass(frozen=True, slots=True)
class ProgramSpec:
    """How to start a program."""

    name: str
    arguments: Sequence[str]
    environment: Mapping[str, str]  # in addition to that of the launcher
    output: int | None = None  # the descriptor for stdout and stderr; None shares all three streams of the launcher
    is_shell: bool = False  # the main process passes no signal on, so the whole group gets SIGTERM at once


class ProcessGroup:
    """One run of a program. The constructor starts it, and raises OSError if that fails."""

    def __init__(self, spec: ProgramSpec, guardian: Guardian) -> None:
        self._spec = spec
        self._guardian = guardian
        self._terminated: set[int] = set()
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

    def _prepare_child(self) -> None:
        """The child itself reports to the guardian, so that the launcher can be killed at any moment."""
        signal.signal(signal.SIGPIPE, signal.SIG_IGN)  # in case the guardian is gone
        pid = os.getpid()
        self._guardian.watch(self._spec.name, pid, -pid if self._spec.is_shell else pid)
        for number in (*STOP_SIGNALS, signal.SIGPIPE):
            signal.signal(number, signal.SIG_IGN)  # this discards a pending signal
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)

    def poll(self) -> int | None:
        """Return the exit code of the main process, or None while it runs."""
        return self._process.poll()

    def is_gone(self) -> bool:
        """Return whether no process is left. Call it after the main process has exited."""
        return self._is_killed or not send_signal(-self.pid, 0) or has_only_zombies(self.pid)

    def terminate(self) -> None:
        is_for_all = self._spec.is_shell or self._process.returncode is not None
        target = -self.pid if is_for_all else self.pid
        if target not in self._terminated:
            self._terminated.add(target)
            send_signal(target, signal.SIGTERM)
            send_signal(-self.pid, signal.SIGCONT)  # a suspended process would not act on SIGTERM
            self._guardian.watch(self._spec.name, self.pid, 0)

    def kill(self) -> None:
        self._is_killed = True
        send_signal(-self.pid, signal.SIGKILL)
