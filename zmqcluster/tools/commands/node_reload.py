"""``node --reload``: restart the node when its source files change. For development.

    parent: polls the files ── a change ──> SIGTERM to the child, which shuts down gracefully ──> a new child
                               the child exits, as with a syntax error ──> the parent waits for the next change

The parent never imports the program. The child stops when the parent is gone: its exit closes a pipe.
"""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path

from zmqcluster.program.settings import FILE, FILE_VARIABLE
from zmqcluster.support.system.threads import Thread

__all__ = ["run_with_reload", "watch_reloader"]

PIPE_VARIABLE = "_ZMQCLUSTER_RELOADER"  # in the child: the descriptor of the pipe
POLL_S = 0.25
SKIPPED = ("__pycache__", "node_modules", "site-packages")  # and hidden folders

log = logging.getLogger("zmqcluster.node")


def run_with_reload(command: Sequence[str]) -> None:
    """Run the command in a child, and again after each change, until SIGTERM or SIGINT."""
    reloader = _Reloader(command)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, reloader.on_signal)
    log.info("watching the Python files in %s", os.getcwd())
    reloader.run()


def watch_reloader() -> bool:
    """Return whether this process is the child of ``--reload``; if so, it stops when its parent is gone."""
    if (descriptor := os.environ.pop(PIPE_VARIABLE, None)) is None:
        return False

    def wait() -> None:
        os.read(int(descriptor), 1)
        os.kill(os.getpid(), signal.SIGTERM)

    Thread(target=wait, name="zmqcluster-reloader", daemon=True).start()
    return True


class _Reloader:
    def __init__(self, command: Sequence[str]) -> None:
        self._command = command
        self._pipe, _ = os.pipe()
        self._child: subprocess.Popen[bytes] | None = None
        self._signals_count = 0

    def on_signal(self, *_: object) -> None:
        """A second signal is passed on, and ends the child without waiting."""
        self._signals_count += 1
        if self._signals_count > 1 and self._child is not None:
            self._child.terminate()

    def run(self) -> None:
        files = _source_files()
        while not self._signals_count:
            child = self._child = subprocess.Popen(
                self._command,
                env={**os.environ, PIPE_VARIABLE: str(self._pipe)},
                pass_fds=[self._pipe],
                start_new_session=True,  # Ctrl-C in a terminal would reach the child twice
            )
            try:
                self._wait_for_change(child, files)
            finally:
                child.terminate()
                child.wait()
            before, files = files, _source_files()
            for path, _ in files.items() - before.items():
                with suppress(OSError):  # cached bytecode would hide a second edit within one second
                    os.remove(cache_from_source(path))

    def _wait_for_change(self, child: subprocess.Popen[bytes], files: dict[str, int]) -> None:
        while not self._signals_count:
            if changed := _source_files().items() ^ files.items():
                log.info("%s has changed; restarting the node", os.path.relpath(min(changed)[0]))
                return
            if child.returncode is None and child.poll() is not None:
                log.warning("the node exited with code %d; it restarts when a file changes", child.returncode)
            time.sleep(POLL_S)


def _source_files() -> dict[str, int]:
    """Return the modification times of the settings file, and of the Python files below the working directory."""
    paths = [str(Path(os.environ.get(FILE_VARIABLE) or FILE).expanduser())]
    for folder, folders, names in os.walk("."):
        folders[:] = [name for name in folders if not name.startswith(".") and name not in SKIPPED]
        paths += [os.path.join(folder, name) for name in names if name.endswith(".py") and not name.startswith(".")]
    times = {}
    for path in paths:
        with suppress(OSError):  # it was deleted meanwhile
            times[path] = os.stat(path).st_mtime_ns
    return times
