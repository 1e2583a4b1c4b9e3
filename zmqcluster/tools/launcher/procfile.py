"""Procfiles, the format of Heroku, foreman and honcho: one ``name: command`` on each line.

Blank lines and comments are skipped. Any other line that is not an entry is an error, although foreman skips such a
line, because a system would then run without one of its programs.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from zmqcluster.errors import ConfigError

ENTRY = re.compile(r"(?P<name>[A-Za-z0-9_][A-Za-z0-9_-]*)\s*:\s*(?P<command>.*)")
EXAMPLE = "work: python work.py"

OPERATORS = frozenset(";&|<>()`")  # without any of these, a command is a single program


def read_procfile(path: Path) -> dict[str, str]:
    """Return the commands by the names of their entries, in the order of the file.

    Raises:
        ConfigError: the file cannot be read, has no entry, or has an invalid line.
    """
    try:
        text = path.read_text(encoding="utf-8-sig")
    except FileNotFoundError:
        raise ConfigError(f"{path} does not exist. Create it with a line such as `{EXAMPLE}`, or pass -f") from None
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from None
    except UnicodeDecodeError as error:
        number = error.object.count(b"\n", 0, error.start) + 1
        raise ConfigError(f"{path}, line {number}: this is not UTF-8; save the file as UTF-8") from None

    commands: dict[str, str] = {}
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if not line or line.startswith("#"):
            continue
        try:
            name, command = _parse_entry(line)
            if name in commands:
                raise ValueError(f"an earlier entry is also named {name}; for several copies, pass --scale {name}=2")
        except ValueError as error:
            raise ConfigError(f"{path}, line {number}: {error}") from None
        commands[name] = command
    if not commands:
        raise ConfigError(f"{path} has no entry. Add a line such as `{EXAMPLE}`")
    return commands


def _parse_entry(line: str) -> tuple[str, str]:
    """Return the name and the command. Raises ValueError. No error quotes the line, which may contain a password."""
    if "\0" in line:
        raise ValueError("this is not UTF-8 text; save the file as UTF-8")
    entry = ENTRY.fullmatch(line)
    if entry is None:
        raise ValueError(f"expected a name (A-Z, a-z, 0-9, _ and -), a colon and a command, as in `{EXAMPLE}`")
    name = entry["name"]
    command = os.fsdecode(entry["command"].encode())  # the shell gets the bytes of the file, in any locale
    if not command or command.startswith("#"):
        raise ValueError(f"{name} has no command")
    if command.endswith("\\"):
        raise ValueError(f"the command of {name} ends with a backslash; write the whole command on one line")
    if problem := syntax_error_of(command):
        raise ValueError(f"the shell cannot read the command of {name}: {problem}")
    return name, command


# --- how the shell runs a command
#
#     python work.py $INPUT             the shell replaces itself with the program, which becomes the main process
#     cd data && python read.py | gzip  the shell stays. After SIGTERM, it waits for its programs, and starts no other
#
# The command reaches the shell unchanged. Which of its processes get SIGTERM is decided in support/system/sessions.py.


def _shell() -> list[str]:
    """Procfiles are written for the bash of Heroku and macOS. To Debian's ``sh``, ``&>`` means a background job."""
    bash = shutil.which("bash")
    return [bash, "--posix", "--norc", "-O", "xpg_echo"] if bash else ["/bin/sh"]


def search_path(temporary_folder: str) -> str:
    """Return a ``PATH`` in which ``python`` is the launcher's interpreter, with the commands of its environment."""
    first = os.path.dirname(sys.executable)
    if sys.prefix == sys.base_prefix:  # the interpreter's folder may have another ``python``, or none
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
