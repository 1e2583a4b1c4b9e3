"""Rows: the copies of saved states, as a node holds and sends them. They are plain tuples.

    (kind, name, revision, writer, version, state, wake_ms)           a row
    (kind, name, time, writer, version, state, wake_ms, loaded)       a change; its writer has loaded that revision

Of two rows of one server, the newer one has the greater revision, see ``revisions.py``. If two processes wrote at the
same time, their names break the tie. The row of a deleted server has no state.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Final

Key = tuple[str, str]  # kind, name
Row = tuple[str, str, int, str, int, bytes | None, int | None]
Change = tuple[str, str, int, str, int, bytes | None, int | None, int]
ChangeRequest = tuple[Key, str, int, int, bytes | None, int | None]  # key, writer, loaded, version, state, wake_ms

KIND: Final = 0
NAME: Final = 1
REVISION: Final = 2
WRITER: Final = 3
VERSION: Final = 4
STATE: Final = 5
WAKE_MS: Final = 6

ROWS_MAX = 1_000  # per message; the receiver handles that many in a millisecond
STATE_BYTES_MAX = 1024 * 1024  # per message, unless a single state is larger


def is_later(row: Row, other: Row | None) -> bool:
    """Whether ``row`` is a later change of the same server than ``other``."""
    if other is None or row[REVISION] > other[REVISION]:
        return True
    return row[REVISION] == other[REVISION] and row[WRITER] > other[WRITER]


def timed_changes(requests: Iterable[ChangeRequest], time: int) -> list[Change]:
    """Return the changes as they are sent. The first one gets ``time``, and each further one the next time."""
    return [
        (kind, name, each_time, writer, version, state, wake_ms, loaded)
        for each_time, ((kind, name), writer, loaded, version, state, wake_ms) in enumerate(requests, time)
    ]


def count_for_message(rows: Sequence[Any], state_position: int = STATE) -> int:
    """Return how many leading ``rows`` fit into one message: at least 1 if there are any. None takes no room."""
    left_bytes = STATE_BYTES_MAX
    for count, row in enumerate(rows[:ROWS_MAX]):
        if row is not None:
            left_bytes -= len(row[state_position] or b"")
            if left_bytes < 0:
                return max(count, 1)
    return min(len(rows), ROWS_MAX)


def keep_latest(found: dict[Key, Row], rows: Iterable[Row]) -> None:
    """Add ``rows`` to ``found``, which has the latest row of each server."""
    for row in rows:
        if is_later(row, found.get(row[:2])):
            found[row[:2]] = row
