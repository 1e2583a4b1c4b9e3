"""Shell commands: how a command of a Procfile is run.

    python work.py $INPUT             the shell replaces itself with the program, which becomes the main process
    cd data && python read.py | gzip  the shell stays. After SIGTERM, it waits for its programs, and starts no other

The command reaches the shell unchanged. Which of its processes get SIGTERM is decided in support/system/sessions.py.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

OPERATORS = frozenset(";&|<>()`")  # without any of these, a command is a single program


def _shell() -> list[str]:
    """Procfiles are written for the bash of Heroku and macOS. To Debian's ``sh``, ``&>`` means a background job."""
    bash = shutil.which("bash")
    return [bash, "--posix", "--norc", "-O", "xpg_echo"] if bash else ["/bin/sh"]


def search_path(temporary_folder: str) -> str:
    """Return a ``PATH`` in which ``python`` is the launcher's interpreter, with the commands of its environment."""
    first = os.path.dirname(sys.executable)
    if sys.prefix == sys.base_prefix:  # its folder may have another ``python``, or none
        first = temporary_folder
        Path(first, "python").symlink_to(sys.executable)
    return os.pathsep.join([first, os.environ.get("PATH", os.defpath)])


def shell_arguments(command: str) -> tuple[list[str], bool]:
    """Return the arguments that run ``command``, and whether the shell waits for its programs after SIGTERM."""
    stays = not OPERATORS.isdisjoint(command)
    return [*_shell(), "-c", f"trap 'exit $?' TERM; {command}" if stays else command], stays


def syntax_error_of(command: str) -> str | None:
    """Return the shell's complaint about ``command``, which is not run."""
    checked = subprocess.run(
        [*_shell(), "-n", "-c", command], stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False
    )
    return checked.stderr.partition("\n")[0] if checked.returncode > 0 else None
