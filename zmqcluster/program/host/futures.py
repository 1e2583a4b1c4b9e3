"""The future that a caller shares with the node's loop. Ctrl-C in the caller never leaves it locked."""

import threading
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from typing import Any

from zmqcluster.support.private_names import PYTHON, private_attribute

private_attribute(PYTHON, Future(), "_condition")  # SharedFuture replaces it


class SignalSafeCondition(threading.Condition):
    """A ``with`` statement calls the methods of its lock directly.

    Those of ``Condition`` are Python code. A signal handler can raise there while the lock is held.
    """

    __slots__ = ("__enter__", "__exit__")

    def __init__(self) -> None:
        lock = threading.RLock()
        super().__init__(lock)
        self.__enter__ = lock.__enter__  # type: ignore[method-assign]
        self.__exit__ = lock.__exit__  # type: ignore[method-assign]


class SharedFuture[T](Future[T]):
    """A plain ``Future`` that stayed locked would block the loop forever, and with it the end of the program."""

    def __init__(self) -> None:
        super().__init__()
        self._condition = SignalSafeCondition()


def settle(future: Future[Any], result: object = None, error: BaseException | None = None) -> None:
    """Give the future its outcome, unless it has one or is cancelled."""
    with suppress(InvalidStateError):
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)
