"""WaitingMail: the letters to a kind that no worker has handled, by status. The start of a job is such a letter.

    delayed mail   is not due yet
    queued mail    is due
    overdue mail   has been due for long, whatever the cause: nobody runs its worker, or that is stuck or fails
    held mail      has found a release that cannot handle it
    parked         waits for an operator

The store counts by the times in its index, and only a letter's body shows that it is held. So a reading takes the
bodies of a sample: the first letters of the first inboxes. A held letter outside of it counts as queued, and then as
overdue. With our SQL stores, a reading takes at most five requests, whatever the number of letters.
"""

import json
from typing import Any, NamedTuple

from zmqcluster.core import encode
from zmqcluster.durable.jobs.unstarted import Unstarted, cancelled_letter, is_cancellation
from zmqcluster.durable.mail.letter import body_of, letter_id, time_of
from zmqcluster.durable.state.state_format import NEVER_MS, entry_of
from zmqcluster.errors import DecodeError
from zmqcluster.stores.row_store import InboxRange, Letter, LetterRange, RowStore
from zmqcluster.stores.store import Key

MAIL_STATUSES = HELD, OVERDUE, QUEUED, DELAYED, PARKED = (
    "held mail", "overdue mail", "queued mail", "delayed mail", "parked"
)
COUNTED_MAX = 100_000  # letters of one status
INBOXES_MAX = 50  # of one status, whose names are kept
SAMPLED_MAX = 20  # letters of one inbox

TASKS = "django.tasks"  # the kind of Django's tasks, and the prefix of their limits


class WaitingMail:
    """The letters to one kind at ``now_ms``. Those that were due before ``overdue_ms`` are overdue.

    Attributes:
        lower_bounds: the statuses of which there may be more letters than ``counts`` says.
        has_scanned: whether all letters were read, because the store cannot count them.
    """

    def __init__(self, kind: str, now_ms: int, overdue_ms: int) -> None:
        self._kind = kind
        self._now_ms = now_ms
        self._overdue_ms = overdue_ms
        self._inboxes: dict[str, list[str]] = {status: [] for status in MAIL_STATUSES}
        self.counts: dict[str, int] = dict.fromkeys(MAIL_STATUSES, 0)
        self.lower_bounds: list[str] = []
        self.has_scanned = False

    async def read(self, store: RowStore) -> None:
        """Raises the errors of the store."""
        if hasattr(store, "count_letters"):
            await self._count(store)
            await self._correct_by_sample(store)
            return
        self.has_scanned = True
        async for letter in store.letters(self._kind):
            self._add(letter, self._status_of(letter))

    async def first_letters(self, store: RowStore, status: str, count_max: int) -> list[Letter]:
        """Return the first letters with a status. A reading does not keep them, because they may be large."""
        names = self._inboxes[status][:count_max]
        if status == PARKED:
            return await self._first_parked(store, names, min(count_max, self.counts[PARKED]))
        # The id of a letter begins with the time at which it is due.
        later_than_ms = {DELAYED: self._now_ms, QUEUED: self._overdue_ms}.get(status)
        after = b"" if later_than_ms is None else letter_id(later_than_ms, 0, 0)
        letters = await self._sample(store, names, NEVER_MS if status == DELAYED else self._now_ms, after)
        return sorted((each for each in letters if self._status_of(each) == status), key=time_of)[:count_max]

    def _status_of(self, letter: Letter) -> str | None:
        """Return None for the cancellation of a start: it stays until a worker records it, but nobody waits for it."""
        status = Unstarted.of(letter, self._now_ms).status
        if status == "cancelled":
            return None
        return {"parked": PARKED, "delayed": DELAYED, "waiting": HELD}.get(status) or self._status_by_age(letter)

    def _status_by_age(self, letter: Letter) -> str:
        return OVERDUE if time_of(letter) < self._overdue_ms else QUEUED

    def _add(self, letter: Letter, status: str | None) -> None:
        if status is None:
            return
        self.counts[status] += 1
        names = self._inboxes[status]
        if len(names) < INBOXES_MAX and letter.to.name not in names:
            names.append(letter.to.name)

    async def _count(self, store: Any) -> None:
        """Count the letters by their times alone, so that the held ones are among the overdue and the queued."""
        self.counts[PARKED], self._inboxes[PARKED] = await store.count_parked(self._kind, INBOXES_MAX)
        first_id = letter_id(0, 0, 0)
        young_id = letter_id(self._overdue_ms, 0, 0)
        last_id = letter_id(NEVER_MS, 0, 0)
        ranges = {
            OVERDUE: LetterRange(self._kind, 0, self._now_ms, first_id, young_id),
            QUEUED: LetterRange(self._kind, 0, self._now_ms, young_id, last_id),
            DELAYED: LetterRange(self._kind, self._now_ms + 1, NEVER_MS, first_id, last_id),
        }
        for status, wanted in ranges.items():
            if status == QUEUED and OVERDUE in self.lower_bounds:  # its query would pass all overdue letters
                self.lower_bounds.append(QUEUED)
                continue
            self.counts[status], self._inboxes[status] = await store.count_letters(wanted, COUNTED_MAX, INBOXES_MAX)
            if self.counts[status] == COUNTED_MAX:
                self.lower_bounds.append(status)

    async def _correct_by_sample(self, store: RowStore) -> None:
        due_count = self.counts[OVERDUE] + self.counts[QUEUED]
        names = list(dict.fromkeys([*self._inboxes[OVERDUE], *self._inboxes[QUEUED]]))
        sample = await self._sample(store, names, self._now_ms)
        for letter in sample:
            status = self._status_of(letter)
            counted_as = self._status_by_age(letter)
            if status != counted_as:
                self._add(letter, status)
                self.counts[counted_as] = max(0, self.counts[counted_as] - 1)  # the requests are no snapshot
        if self.counts[HELD] and len(sample) < due_count:
            self.lower_bounds.append(HELD)

    async def _sample(self, store: RowStore, names: list[str], until_ms: int, after: bytes = b"") -> list[Letter]:
        ranges = [InboxRange(Key(self._kind, name), until_ms, SAMPLED_MAX, after) for name in names]
        pages = await store.read_mail(ranges) if ranges else []
        return [letter for page in pages for letter in page.items]

    async def _first_parked(self, store: RowStore, names: list[str], count: int) -> list[Letter]:
        found: list[Letter] = []
        for name in names:
            async for letter in store.letters(self._kind, name):
                if letter.due_ms is None:
                    found.append(letter)
                    if len(found) == count:
                        return found
        return found


# --- which job a letter will start, as far as that is known without the code of the program
#
# The start of a job says so itself. The only other letter that is known is that of a Django task, whose released format
# is in django/records.py. Reading it needs no Django.


class KnownStart(NamedTuple):
    """``name`` is the one that people see. ``limit`` is that of the whole job, or "" if none is known."""

    method: str
    name: str
    limit: str


def known_start(work: Unstarted) -> KnownStart | None:
    """Return None for any other letter, and for a malformed one."""
    try:
        if work.key.kind == TASKS:
            body = body_of(cancelled_letter(work.letter) if is_cancellation(work.letter) else work.letter)
            if body.method == "accept":
                request = body.decoded_arguments()[0][0]
                return KnownStart("run", request["path"], f"{TASKS}.{request['queue']}")
        return KnownStart(work.job_name, work.job_name, work.limit_name) if work.job_name else None
    except DecodeError:  # the command ``mail`` reports it
        return None


def task_result(state: bytes | None) -> bytes | None:
    """Return the encoded return value of a Django task, which is in its state and not in the outcome of its job."""
    text = (entry_of(state, "progress") or {}).get("return_value")
    return None if text is None else encode(json.loads(text))
