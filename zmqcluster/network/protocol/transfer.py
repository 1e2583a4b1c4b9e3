"""Transfer: a long series of messages for one peer, each built when the connection has room for it.

A core returns ``Send(peer, transfer)``. The parts arrive in their order, but later messages of the core overtake them.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

PART_BYTES_MAX = 96 * 1024  # unless a single item is larger; other messages on the connection wait for a part


class Transfer:
    """Base class. It is true while it has parts; one that has become false gets no more."""

    __slots__ = ()

    def __bool__(self) -> bool:
        raise NotImplementedError

    def next_part(self) -> Any:
        """Remove the next message, and return it."""
        raise NotImplementedError

    def __iter__(self) -> Iterator[Any]:
        while self:
            yield self.next_part()


def count_for_part[T](items: Sequence[T], bytes_of: Callable[[T], int]) -> int:
    """Return how many leading ``items`` fit into one part: at least 1 if there are any."""
    left_bytes = PART_BYTES_MAX
    if sum(map(bytes_of, items)) > left_bytes:  # seldom, and the sum is much faster than this loop
        for count, item in enumerate(items):
            left_bytes -= bytes_of(item)
            if left_bytes < 0:
                return max(count, 1)
    return len(items)
