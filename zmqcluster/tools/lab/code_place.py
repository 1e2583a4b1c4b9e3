"""Place in the code of the user, where a program is or has raised an error.

    shop.py, line 8, in main
    KeyError('DATABASE_URL') (shop.py, line 2)

It is the innermost line of a stack that is neither ours nor of an installed package.
"""

import sysconfig
from collections.abc import Iterable
from pathlib import Path
from types import CodeType

from zmqcluster.runtime.thread_stack import calls_of

INSTALLED = (str(Path(__file__).parents[2]), *(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")))
COMPILED = "zmqcluster/"  # a traceback names our compiled files by relative paths


def place_of_thread(thread: int) -> str:
    """Return where a thread is in the user's code; empty if it is not there."""
    return _innermost((frame.f_code, line) for frame, line in calls_of(thread))


def described(error: BaseException) -> str:
    """Return an error in a line, with the place that has raised it."""
    text = error.msg if isinstance(error, SyntaxError) else f"{type(error).__name__}: {error}"
    return with_place(text, error)


def with_place(text: str, error: BaseException | None) -> str:
    """Return ``text`` with the place where the user's code has raised ``error``, if it is known."""
    place = _place_of_error(error)
    return f"{text} ({place})" if place else text


def _place_of_error(error: BaseException | None) -> str:
    if isinstance(error, SyntaxError) and error.filename:
        return f"{Path(error.filename).name}, line {error.lineno}"
    calls: list[tuple[CodeType, int]] = []
    trace = error.__traceback__ if error else None
    while trace is not None:
        calls.insert(0, (trace.tb_frame.f_code, trace.tb_lineno))
        trace = trace.tb_next
    return _innermost(calls)


def _innermost(calls: Iterable[tuple[CodeType, int]]) -> str:
    for code, line in calls:
        if code.co_filename.endswith(".py") and not code.co_filename.startswith((*INSTALLED, COMPILED)):
            function = "" if code.co_name == "<module>" else f", in {code.co_name}"
            return f"{Path(code.co_filename).name}, line {line}{function}"
    return ""
