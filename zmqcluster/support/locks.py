"""The lock that the program's main thread shares with a node's loop. Ctrl-C never leaves it locked.

Python 3.14 may run a signal handler after a compiled ``__enter__`` has returned, and before the ``with`` block has
begun (https://github.com/python/cpython/issues/148874). If the handler raises, ``__exit__`` is never called, and the
loop waits for the lock forever. Other versions of Python have no such moment, so they use ``threading.RLock`` itself.
"""

from __future__ import annotations

import sys
import threading
from typing import TYPE_CHECKING

__all__ = ["signal_safe_lock"]

if TYPE_CHECKING or sys.version_info[:2] != (3, 14):
    signal_safe_lock = threading.RLock
else:

    class InterpretedEntryLock(type(threading.RLock())):
        """Do not compile this class: Python runs no signal handler after the return of an interpreted function."""

        __slots__ = ()

        def __enter__(self) -> bool:
            # A signal handler could run after a call of ``acquire``, but not after a step of a ``for`` loop.
            for _ in iter(self.acquire, None):
                break
            return True

    signal_safe_lock = InterpretedEntryLock
