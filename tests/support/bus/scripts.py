"""Short scripts that use a Bus, each in a real process. Those of one ``host`` share a run directory."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from textwrap import dedent

Program = subprocess.Popen[str]
Start = Callable[..., Program]

HEAD = "import asyncio, atexit, os, signal, sys, threading, time, zmqcluster as zc\nsignal.alarm(40)\n"
LINK_SETTING = "ZMQCLUSTER_DIRECT_IPC"  # the scripts inherit it, so that their tests can run on either link


@contextmanager
def scripts(tmp_path: Path) -> Iterator[Start]:
    """Yield a function that starts a script. It waits for the line "ready", if the script has that word."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("ZMQCLUSTER_", "XDG_"))}
    if LINK_SETTING in os.environ:
        environment[LINK_SETTING] = os.environ[LINK_SETTING]

    def start(source: str, *, host: str = "run", python: str = sys.executable) -> Program:
        program = subprocess.Popen(
            [python, "-u", "-Wignore::DeprecationWarning", "-c", HEAD + dedent(source)],
            env={**environment, "HOME": str(tmp_path), "ZMQCLUSTER_RUN_DIR": str(tmp_path / host)},
            cwd=None if python == sys.executable else tmp_path,  # an earlier release would import this one
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        stack.enter_context(program)
        stack.callback(program.kill)
        if '"ready"' in source:
            assert program.stdout is not None
            assert program.stdout.readline() == "ready\n", program.communicate()[1]
        return program

    with ExitStack() as stack:
        yield start


def output(program: Program) -> str:
    printed, logged = program.communicate()
    assert program.returncode == 0, logged
    assert "Traceback" not in logged, logged
    assert "may not have reached" not in logged
    return printed.strip()
