"""Interface of a resumable source, such as a followed ``Log``, for its consumers.

Such a source yields pairs of a position and a value. A response of server-sent events sends each position as the id of
its event, so a browser that reconnects continues after it. The sources themselves belong to durable workers.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Protocol, runtime_checkable


class ResumePosition(int):
    """Base class of positions. Its ``str()`` is the text after which a new reader continues."""


@runtime_checkable
class ResumableReader(Protocol):
    """An async iterator of positions and values. Any thread may call these methods."""

    def has_reached_store(self) -> bool:
        """Return whether the first read has an answer, if only that there is no item yet."""
        ...

    def is_at_end(self) -> bool:
        """Return whether the reader waits for an item that does not exist yet."""
        ...

    def started_after(self) -> str | None:
        """Return the position after which this reader has started, or None while that is unknown."""
        ...


# Is told each reader that this task begins to read, so that a web response sees the one inside a user's generator.
ON_FOLLOW: ContextVar[Callable[[ResumableReader], None]] = ContextVar("on_follow")
