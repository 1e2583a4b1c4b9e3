"""The work that waits for a limit, and that the limit does not know of yet, because it is still a letter.

That is a request in the limit's own inbox, or the start of a job that will ask for a permit at once. The store has no
code, so the sender of such a start writes the name of the limit into its letter.
"""

from collections import Counter
from contextlib import suppress

from zmqcluster.durable.jobs.unstarted import Unstarted, unstarted_work
from zmqcluster.durable.limits.protocol import request_of
from zmqcluster.durable.mail.letter import body_of
from zmqcluster.errors import DecodeError
from zmqcluster.stores.row_store import RowStore
from zmqcluster.tools.monitoring.open_work.known_starts import known_start
from zmqcluster.tools.monitoring.open_work.saved_limit import SavedLimit, limit_name

READ_MAX = 100_000  # letters
WAITING = ("pending", "retrying", "waiting")  # a delayed or parked start needs no permit now


class UnaskedBacklog:
    """One reading of the letters in a store. Without ``is_complete`` its counts are lower bounds.

    Attributes:
        starts: by limit, the jobs that have not started.
        unnamed: by kind, the starts whose limit is not known, or that need none to begin.
    """

    def __init__(self, now_ms: int) -> None:
        self._now_ms = now_ms
        self._tickets: dict[str, set[str]] = {}  # by limit: of the requests in its inbox
        self._oldest_ms: dict[str, int] = {}
        self.starts = Counter[str]()
        self.unnamed = Counter[str]()
        self.is_complete = True

    async def read(self, store: RowStore) -> None:
        """Raises OSError."""
        read_count = 0
        async for work in unstarted_work(store, None, self._now_ms):
            if read_count == READ_MAX:
                self.is_complete = False
                return
            read_count += 1
            if work.status in WAITING:
                with suppress(DecodeError):  # the command ``mail`` reports a malformed letter
                    self._add(work)

    def _add(self, work: Unstarted) -> None:
        receiver = limit_name(work.key.kind)
        if receiver is not None:
            self._add_request(receiver, work)
            return
        start = known_start(work)
        if start is not None and start.limit:
            self.starts[start.limit] += 1
            self._oldest_ms[start.limit] = min(work.due_ms, self._oldest_ms.get(start.limit, work.due_ms))
        elif start is not None:
            self.unnamed[work.key.kind] += 1

    def _add_request(self, name: str, work: Unstarted) -> None:
        if work.method not in ("ask", "release"):
            return
        request = request_of(body_of(work.letter).decoded_arguments()[0][0])
        tickets = self._tickets.setdefault(name, set())
        if work.method == "release":
            tickets.discard(request.ticket)
        elif not request.number:  # a request with a number renews the grant of a holder
            tickets.add(request.ticket)

    def added_to(self, limit: SavedLimit) -> SavedLimit:
        """Return a limit whose backlog and oldest wait include this work."""
        count = self.starts[limit.name] + len(self._tickets.get(limit.name, ()))
        wait_s = (self._now_ms - self._oldest_ms.get(limit.name, self._now_ms)) / 1000
        has_never_run = not limit.declared
        return limit._replace(
            backlog=limit.backlog + count,
            oldest_wait_s=max(limit.oldest_wait_s, wait_s),
            is_stalled=limit.is_stalled or has_never_run,
        )
