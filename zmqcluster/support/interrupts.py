"""Cleanup that an *interrupt* cannot skip. That is an exception of a signal handler, such as KeyboardInterrupt.

CPython runs a signal handler at the start of a Python function, after a call of a compiled one, and at the end of a
loop's body. So a ``finally`` or an ``__exit__`` may be left before its first line. This file is compiled because
compiled code has no such moment. It protects against one interrupt, so a second Ctrl-C still ends anything.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

__all__ = ["GuardedBlock", "run_to_end"]

T = TypeVar("T")


def run_to_end(step: Callable[..., T], *arguments: Any) -> T:
    """Call ``step``. If it raises, call it again, and then raise. It must not wait, and must be safe to repeat."""
    try:
        return step(*arguments)
    except BaseException:
        step(*arguments)
        raise


class GuardedBlock:
    """Base class of a context manager whose end always begins. An interrupt ends only the wait for it."""

    def __exit__(self, error_type: object = None, *_: object) -> None:
        try:
            if error_type is None:
                self._finish_work()
        except BaseException as error:
            error_type = type(error)
            raise
        finally:
            try:
                wait = run_to_end(self._begin_exit, error_type)
                if wait is not None:
                    wait()
            finally:
                run_to_end(self._after_exit)

    def _finish_work(self) -> None:
        """Wait for whatever must precede a normal end. After an interrupt, the block ends as with an exception."""

    def _begin_exit(self, error_type: object) -> Callable[[], object] | None:
        """A step of ``run_to_end``. Return the function that waits for the end, if there is something to wait for."""
        raise NotImplementedError

    def _after_exit(self) -> None:
        """A step of ``run_to_end``, which follows the wait even if that was interrupted."""
