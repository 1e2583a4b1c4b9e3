"""Finds out whether a caller of ``publish`` is a handler of logging. Such a caller must never wait for the node.

A handler holds its lock while it publishes. If the node's thread logs meanwhile, it waits for that lock. So a handler
that waited for the node would freeze the program. The stack is only read where ``publish`` would wait or trace.
"""

from __future__ import annotations

import logging
import sys
from types import FrameType

from zmqcluster.runtime.introspection import variable_in
from zmqcluster.support.frozen import frozen

__all__ = ["LogCall", "current_log_call"]

# These call a handler under a lock. Other modules of Loguru do not count: ``@logger.catch`` wraps whole programs.
LOGGING_MODULES = frozenset({"logging", "logging.handlers", "loguru._handler"})
NODE_LOGGERS = frozenset({"zmqcluster", "asyncio"})


@frozen
class LogCall:
    """A call of a logger that is under way. It has a ``record`` if it has passed through the module ``logging``."""

    record: logging.LogRecord | None

    @property
    def is_of_node(self) -> bool:
        """Whether a node or its loop may have logged this. A start for such a record would cause the next one."""
        return self.record is not None and self.record.name.partition(".")[0] in NODE_LOGGERS

    def use_last_resort(self) -> bool:
        """Write the record to stderr, as ``logging`` does if there is no handler. Return False without a record."""
        if self.record is None:
            return False
        is_routine = self.is_of_node and self.record.levelno < logging.WARNING
        if logging.lastResort is not None and not is_routine:
            logging.lastResort.handle(self.record)
        return True


def current_log_call() -> LogCall | None:
    """Return the innermost call of a logger that has led to the caller, if any."""
    found = None
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if str(frame.f_globals.get("__name__")) in LOGGING_MODULES:
            record = variable_in(frame, "record")
            if isinstance(record, logging.LogRecord):
                return LogCall(record)
            found = LogCall(None)
        frame = frame.f_back
    return found
