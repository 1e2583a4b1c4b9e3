"""The file watcher of ``--reload``. It polls the settings file, and the Python files below the working directory."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.program.settings import FILE, FILE_VARIABLE, find_settings

POLL_S = 0.25
SKIPPED = ("__pycache__", "node_modules", "site-packages")  # and hidden folders


def changed_files() -> AsyncIterator[str]:
    """Return an endless iterator that names one file for each batch of changes after this call."""
    return _changes_since(_modification_times())


async def wait_for_valid_settings(report: Callable[[str], None]) -> None:
    """Return when the settings file has no mistake. The launcher needs the settings before it starts a program."""
    changes = changed_files()
    while True:
        try:
            find_settings({name: value for name, value in os.environ.items() if name == FILE_VARIABLE})
            return
        except ConfigError as error:
            report(f"zmqcluster: {error}\nwaiting for a file to change")
        await anext(changes)


async def _changes_since(before: dict[str, int]) -> AsyncIterator[str]:
    while True:
        await asyncio.sleep(POLL_S)
        after = _modification_times()
        changed = sorted({path for path, _ in before.items() ^ after.items()})
        before = after
        for path in changed:
            with suppress(OSError):  # cached bytecode would hide a second edit within one second
                os.remove(cache_from_source(path))
        if changed:
            yield os.path.relpath(changed[0])


def _modification_times() -> dict[str, int]:
    paths = [str(Path(os.environ.get(FILE_VARIABLE) or FILE).expanduser())]
    for folder, folders, names in os.walk("."):
        folders[:] = [name for name in folders if not name.startswith(".") and name not in SKIPPED]
        paths += [os.path.join(folder, name) for name in names if name.endswith(".py") and not name.startswith(".")]
    times = {}
    for path in paths:
        with suppress(OSError):  # it was deleted meanwhile
            times[path] = os.stat(path).st_mtime_ns
    return times
