"""Shell commands: how ``/bin/sh`` runs a command of a Procfile.

    python work.py $INPUT > log       the shell replaces itself with the program, which becomes the main process
    python read.py | gzip > out.gz    the shell stays, and waits for its command also after SIGTERM

In both, ``python`` is an alias for the launcher's interpreter.

A *filter* is a program after a ``|``, other than Python. It ignores SIGTERM, and exits at the end of its input.
Otherwise ``gzip`` would die before it has written what ``read.py`` has printed, and the stop would still look clean.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys

__all__ = ["search_path", "shell_arguments", "syntax_error_of"]

SHELL = "/bin/sh"
QUOTED = r"""\\.|'[^']*'|"(?:[^"\\]|\\.)*\""""
PLAIN = r"""[^\s\\'"`;&|()]"""
SIMPLE_COMMAND = re.compile(
    rf"(?P<assignments>(?:\w+=(?:{PLAIN}|{QUOTED})*+\s+)*+)"
    rf"(?P<rest>(?P<program>{PLAIN}++)(?:\s|[<>]&|{PLAIN}|{QUOTED})*+)"
)
QUOTED_OR_PIPE = re.compile(rf"{QUOTED}|[|>]\||\|\s*(?!python)(?P<program>[\w./-]+)(?![^\s;&>])")
RUN_FILTER = """_filter() { trap '' TERM; exec "$@"; }"""


def search_path() -> str:
    """Return ``PATH`` for the programs. If the launcher runs in a virtual environment, its commands come first."""
    path = os.environ.get("PATH", os.defpath)
    return path if sys.prefix == sys.base_prefix else os.pathsep.join([os.path.dirname(sys.executable), path])


def shell_arguments(command: str) -> tuple[list[str], bool]:
    """Return the arguments that run ``command``, and whether the shell remains the main process."""
    # The shell expands an alias from the next line on. The space at the end of ``exec`` has it expand the next word.
    aliases = f"alias python={shlex.quote(shlex.quote(sys.executable))} exec='exec '\n"
    simple = SIMPLE_COMMAND.fullmatch(command)
    if simple and (simple["program"] == "python" or _is_program(simple["program"])):
        return [SHELL, "-c", f"{aliases}{simple['assignments']}exec {simple['rest']}"], False
    return [SHELL, "-c", f"{aliases}{RUN_FILTER}; trap 'exit $?' TERM; {QUOTED_OR_PIPE.sub(_as_filter, command)}"], True


def _as_filter(found: re.Match[str]) -> str:
    program = found["program"]
    return f"| _filter {program}" if program and _is_program(program) else found[0]


def _is_program(word: str) -> bool:
    """Return whether ``exec`` can run the word, unlike ``cd`` or ``while``."""
    return shutil.which(word, path=search_path()) is not None


def syntax_error_of(command: str) -> str | None:
    """Return the shell's complaint about ``command``, which is not run."""
    checked = subprocess.run(
        [SHELL, "-n", "-c", command], stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False
    )
    return checked.stderr.partition("\n")[0] if checked.returncode > 0 else None
