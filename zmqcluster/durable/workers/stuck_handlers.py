"""The warning about a handler that does not return, while its worker's alarms or jobs are due.

Nothing else would show it: no call times out, and the jobs keep their permits. The waker's scan finds such workers
anyway, because their work stays due in the store.
"""

import logging
from collections.abc import Iterable
from typing import NamedTuple

from zmqcluster.core import current_scheduler
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.ids import Pid

log = logging.getLogger("zmqcluster.durable")

STUCK_S = 60.0
STUCK = (
    "%s %r has been in one handler, or in init, for %d s, at %s. Its alarms, messages and jobs wait meanwhile: give "
    "what it awaits a timeout, or move that into a job. This is not logged again for a minute"
)


class Sighting(NamedTuple):
    handler: object  # its coroutine
    since_s: float


class StuckHandlers:
    """The handlers that one kind's workers on this node were running at the last scan."""

    def __init__(self, kind: str, writer: Committer) -> None:
        self._kind = kind
        self._writer = writer
        self._seen: dict[str, Sighting] = {}

    def on_scan(self, due: Iterable[tuple[str, Pid]]) -> None:
        """Take the names and processes of the awake workers that have due work."""
        scheduler = current_scheduler()
        now_s = self._writer.now_s()
        earlier = self._seen
        self._seen = {}
        for name, pid in due:
            handler = scheduler.coroutine_at(pid)
            if handler is None:
                continue
            seen = earlier.get(name)
            if seen is None or seen.handler is not handler:
                seen = Sighting(handler, now_s)
            self._seen[name] = seen
            if now_s - seen.since_s >= STUCK_S and self._writer.may_log((self._kind, STUCK)):
                place = (scheduler.describe(pid) or {}).get("current")
                log.warning(STUCK, self._kind, name, now_s - seen.since_s, place)
