"""The words that run zmqcluster's command line, for the commands that logs, errors and the dashboard suggest.

In a Django project they go through ``manage.py``, because only its settings name the store.
"""

import shlex
from collections.abc import Sequence

_arguments = ["-m", "zmqcluster"]


def python_arguments() -> list[str]:
    """Return the words between ``python`` and the name of a command."""
    return list(_arguments)


def set_python_arguments(arguments: Sequence[str]) -> None:
    _arguments[:] = arguments


def own_command(*words: str) -> str:
    """Return a command with these words, quoted for a POSIX shell."""
    return shlex.join(["python", *_arguments, *words])
