"""Command line of the management commands: Django's own options, and the arguments that run a command again."""

import sys
from collections.abc import Sequence

from zmqcluster.support.own_command import set_python_arguments

DJANGO_OPTIONS = ("--settings", "--pythonpath")  # Django applies these before it finds the command


def split_django_options(words: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the words that Django has applied, and all others in their order."""
    applied: list[str] = []
    others: list[str] = []
    remaining = iter(words)
    for word in remaining:
        if word == "--":
            others += [word, *remaining]
        elif word in DJANGO_OPTIONS:
            applied += [word, next(remaining, "")]
        elif word.partition("=")[0] in DJANGO_OPTIONS:
            applied.append(word)
        else:
            others.append(word)
    return applied, others


def suggest_manage_py(argv: Sequence[str]) -> None:
    """Let the commands that this process suggests begin as it was started, such as with ``manage.py``."""
    program = sys.orig_argv[1 : len(sys.orig_argv) - len(sys.argv) + 1]
    django_options, _ = split_django_options(argv[2:])
    set_python_arguments([*program, "zmqcluster", *django_options])
