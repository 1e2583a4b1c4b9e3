"""Programs that tests run in OS processes of their own, forked from a server that has imported zmqcluster.

    test ── ForkedProgram(main, ...) ──> fork server ──fork──> child: main(*arguments), with its own environment

A start costs a tenth of a second of CPU time, where a new interpreter needs one. Use ``subprocess`` where the start
itself is tested, or where the program must be its own command.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping
from multiprocessing.connection import Connection
from pathlib import Path
from typing import IO, Any

ROOT = Path(__file__).parents[2]
context = multiprocessing.get_context("forkserver")
preloaded: list[str] = []


def preload(*modules: str) -> None:
    """Let the server import what the programs need, if it is there. Call it when a module of tests is imported."""
    preloaded.extend(modules)
    context.set_forkserver_preload(preloaded)


preload("pytest", "tests.support.node_process", "zmqcluster.__main__", "zmqcluster.tools.commands.all_commands")


class ForkedProgram:
    """A child process, as ``subprocess.Popen`` with text pipes for stdin and stdout.

    Args:
        main: a function of a module; its result is the exit code.
        log: file to which its stderr is appended.
        enter: called before ``main``.
    """

    def __init__(
        self,
        main: Callable[..., int | None],
        arguments: tuple[Any, ...],
        environment: Mapping[str, str],
        log: Path,
        enter: Callable[[], None] | None = None,
    ) -> None:
        (stdin, ours), (theirs, stdout) = context.Pipe(duplex=False), context.Pipe(duplex=False)
        with stdin, ours, theirs, stdout, log.open("ab") as file, Connection(os.dup(file.fileno())) as stderr:
            arguments = (main, arguments, dict(environment), (stdin, stdout, stderr), enter)
            self._process = context.Process(target=_run, args=arguments, daemon=True)
            self._process.start()
            self.stdin: IO[str] = os.fdopen(os.dup(ours.fileno()), "w")
            self.stdout: IO[str] = os.fdopen(os.dup(theirs.fileno()))
        assert self._process.pid is not None
        self.pid = self._process.pid

    @property
    def returncode(self) -> int | None:
        return self._process.exitcode

    def send_signal(self, number: signal.Signals) -> None:
        if self.returncode is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def wait(self, timeout: float | None = None) -> int:
        """Return the exit code. Raises subprocess.TimeoutExpired."""
        self._process.join(timeout)
        if self.returncode is None:
            raise subprocess.TimeoutExpired(str(self._process), timeout or 0.0)
        return self.returncode

    def close(self) -> None:
        """Kill the process, and close its pipes."""
        self.kill()
        self.wait()
        self.stdout.close()
        with contextlib.suppress(BrokenPipeError):
            self.stdin.close()


def _run(
    main: Callable[..., int | None],
    arguments: tuple[Any, ...],
    environment: dict[str, str],
    files: tuple[Connection, Connection, Connection],
    enter: Callable[[], None] | None,
) -> None:
    multiprocessing.current_process().daemon = False  # it may start processes of its own
    for number, file in enumerate(files):
        os.dup2(file.fileno(), number)
        file.close()
    sys.stdin = os.fdopen(0, closefd=False)
    os.chdir(ROOT)
    os.environ.clear()
    os.environ.update(environment)
    if enter is not None:
        enter()
    sys.exit(main(*arguments))
