"""Procfiles, the format of Heroku, foreman and honcho: one ``name: command`` on each line.

Blank lines and comments are skipped. Any other line that is not an entry is an error, although foreman skips such a
line, because a system would then run without one of its programs.
"""

import os
import re
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.tools.launcher.shell import syntax_error_of

ENTRY = re.compile(r"(?P<name>[A-Za-z0-9_][A-Za-z0-9_-]*)\s*:\s*(?P<command>.*)")
EXAMPLE = "work: python work.py"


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
