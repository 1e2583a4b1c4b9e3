"""OtherClusters: detects nodes that use the same store but are not connected to this one. Both ring the same alarms.

A *mark* is a note that a node writes into a shared row. A *stranger* is a node that has written one, and is no peer.

    a node starts its first worker for an alarm ──> it writes its mark into a row in the store
    a node reads a new mark of a stranger ────────> it writes a new one of its own, which the stranger answers
    the stranger has answered often enough ───────> it is alive: log its name

Detection counts answers and uses no timestamps, so a node that has stopped, or that connects soon, is never reported.
"""

from __future__ import annotations

import logging
from secrets import token_hex
from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.store import Change, Key

__all__ = ["OtherClusters"]

log = logging.getLogger("zmqcluster.cluster")

KIND = "zc.clusters"  # of the rows, whose names are kinds of workers
ANSWERS_MIN = 3  # marks of an unconnected node after which it is logged
ANSWERS_MAX = 2 * ANSWERS_MIN  # marks that this node answers: the other node may have missed some of ours
MARKS_MAX = 64  # in a row; the oldest are dropped
WAITED_LOOKS = 6  # polls for which this node waits for an answer
WRITES_MAX = 3  # per poll: a write is refused if another node was quicker
SHARED = (
    "%s has workers of the kind %r in %r too, and is not connected to %s: it belongs to another cluster, or is cut "
    "off. Both ring the same alarms. Give each cluster its own store, or let the nodes form one cluster"
)


class OtherClusters:
    """The view of one node. The row is {token of a node's run: (its name, the number of its mark)}."""

    def __init__(self, kind: str) -> None:
        self._key = Key(KIND, kind)
        self._token = token_hex(8)
        self._number = 0  # of this node's latest mark; 0: none
        self._is_written = True
        self._seen: dict[str, tuple[int, int]] = {}  # by token: its last mark, and how many it has made as a stranger
        self._counted: set[str] = set()  # the tokens with a new mark in this look
        self._looks_left = 0

    @property
    def is_busy(self) -> bool:
        """Whether an answer may come soon."""
        return self._looks_left > 0

    def on_woken(self) -> None:
        """This node starts workers for their alarms."""
        if self._number == 0:
            self._mark()

    async def look(self) -> None:
        """Read the marks of the others, and answer."""
        self._looks_left = max(0, self._looks_left - 1)
        self._counted.clear()
        for _ in range(WRITES_MAX):
            revision, _, row = await current_writer().read(self._key)
            marks: Any = {} if row is None else decode(row)
            self._is_written |= marks.pop(self._token, ("", 0))[1] == self._number
            self._seen = {token: self._on_mark(token, *mark) for token, mark in marks.items()}
            if self._is_written or not self.is_busy:
                return
            others = dict(list(marks.items())[1 - MARKS_MAX :])
            row = encode({**others, self._token: (_own_name(), self._number)})
            await current_writer().submit(Change(self._key, self._token, revision, 1, row))

    def _on_mark(self, token: str, name: str, number: int) -> tuple[int, int]:
        """Return the entry of ``_seen`` for a mark."""
        last, count = self._seen.get(token, (0, 0))
        if name in node().nodes("connected"):
            return number, 0
        if number == last or token in self._counted:
            return last, count  # one answer counts in each look, so a node that has just started has time to connect
        self._counted.add(token)
        if count + 1 == ANSWERS_MIN:
            log.warning(SHARED, name, self._key.name, node().store, _own_name())
        if count < ANSWERS_MAX:
            self._mark()
        return number, count + 1

    def _mark(self) -> None:
        self._number += 1
        self._is_written = False
        self._looks_left = WAITED_LOOKS


def _own_name() -> str:
    return str(node().name or "a node without a name")
