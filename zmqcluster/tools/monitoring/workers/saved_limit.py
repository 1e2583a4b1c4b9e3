"""A limit (durable/limits/server.py) as the store has it: its last commit, its holders and its backlog."""

from collections import Counter
from contextlib import suppress
from typing import Any, NamedTuple

from zmqcluster.durable.jobs.listing import info_of
from zmqcluster.durable.jobs.record import records_in
from zmqcluster.durable.jobs.unstarted import Unstarted, unstarted_work
from zmqcluster.durable.limits.backlog import RESERVED
from zmqcluster.durable.limits.protocol import STALLED_MS, request_of
from zmqcluster.durable.limits.settings import KIND_PREFIX, key_of_limit
from zmqcluster.durable.mail.letter import body_of, time_of
from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.rows.stored_format import decode_value, prefix_range, saved_heads
from zmqcluster.durable.state.state_format import ALARMS
from zmqcluster.errors import DecodeError
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.row_store import InboxRange, RowStore
from zmqcluster.stores.store import Key
from zmqcluster.tools.monitoring.readable_state import is_internal, readable_state
from zmqcluster.tools.monitoring.workers.waiting_mail import known_start

LETTERS_READ = 10

READ_MAX = 100_000  # letters
WAITING = ("pending", "retrying", "waiting")  # a delayed or parked start needs no permit now


class SavedLimit(NamedTuple):
    """The last commit of a limit. ``is_stalled``: the limit has work, and its alarm or its mail is overdue.

    Requests that are still in its inbox count for ``oldest_wait_s``, and not for ``backlog``.
    """

    name: str
    holders: int
    backlog: int
    oldest_wait_s: float
    grants: int
    settings: dict[str, Any]
    declared: dict[str, Any]
    overrides: dict[str, Any]
    is_stalled: bool

    @property
    def status(self) -> str:
        if self.is_stalled:
            return "stalled"
        return "paused" if self.settings.get("running") == 0 else "active" if self.holders or self.backlog else "idle"

    def shown_settings(self) -> str:
        """Return ``running=0 (code: 50), rate=600/60``."""
        shown = [
            f"{name}={_shown(value)}" + (f" (code: {_shown(self.declared.get(name))})" * (name in self.overrides))
            for name, value in self.settings.items()
            if value is not None or name in self.overrides
        ]
        return ", ".join(shown) or ("no bound" if self.declared else "unknown")


def limit_name(kind: str) -> str | None:
    """Return None for another kind than that of a limit."""
    return kind.removeprefix(KIND_PREFIX) if kind.startswith(KIND_PREFIX) else None


async def read_limit(store: RowStore, name: str, now_ms: int) -> SavedLimit:
    """``declared`` is empty if the limit has never run. Raises DecodeError, OSError."""
    key = key_of_limit(name)
    [inbox] = await store.read_mail([InboxRange(key, now_ms, LETTERS_READ)])
    [saved] = await store.load([key])
    state = {} if saved.state is None else readable_state(saved.state)
    unread_ms = [time_of(each) for each in inbox.items if not is_internal(each.sender.kind)]
    due_ms = min(state.get(ALARMS, {}).values() or map(time_of, inbox.items), default=now_ms)
    declared, overrides = state.get("declared", {}), state.get("overrides", {})
    return SavedLimit(
        name,
        state.get("holders_count", 0),
        state.get("backlog_count", 0),
        (now_ms - min(now_ms, state.get("oldest_ms") or now_ms, *unread_ms)) / 1000,
        state.get("grants_count", 0),
        declared | overrides,
        declared,
        overrides,
        now_ms - due_ms > STALLED_MS,
    )


def _shown(value: Any) -> str:
    return "/".join(f"{each:.15g}" for each in value) if isinstance(value, tuple | list) else str(value).lower()


# --- the holders of permits, with their jobs


class SavedHolder(NamedTuple):
    """``step`` is empty for a whole job. ``job`` is None if it has just ended, or if its state is corrupt."""

    kind: str
    key: str
    job_id: str
    step: str
    group: str
    since_ms: int
    job: JobInfo | None


async def read_holders(store: RowStore, name: str, count_max: int) -> list[SavedHolder]:
    """Return the holders that have asked first. Raises DecodeError, OSError."""
    return await _read(store, name, "holders", None, count_max)


async def read_reservations(store: RowStore, name: str, count_max: int) -> list[SavedHolder]:
    """Return the former holders that have had no slot since ``since_ms``, and are expected back."""
    return await _read(store, name, "waiting", RESERVED, count_max)


async def _read(store: RowStore, name: str, table: str, prefix: str | None, count_max: int) -> list[SavedHolder]:
    key = key_of_limit(name)
    life, heads = saved_heads((await store.load([key]))[0].state)
    if (head := heads.get(table)) is None:
        return []
    key_range = head.key_range if prefix is None else prefix_range(prefix)
    page = await RowReader(store, key, life).page(head.collection, *key_range, count_max)
    return [await _holder(store, row) for _, row in page.items]


async def _holder(store: RowStore, row: bytes) -> SavedHolder:
    fields, since_ms, *_ = decode_value(row)
    request = request_of(fields)
    [saved] = await store.load([Key(request.kind, request.key)])
    try:
        record = records_in(saved.state).get(request.job_id)
    except DecodeError:
        record = None
    job = None if record is None else info_of(request.job_id, record)
    return SavedHolder(request.kind, request.key, request.job_id, request.step, request.group, since_ms, job)


# --- the work that waits for a limit, and that the limit does not know of yet, because it is still a letter
#
# That is a request in the limit's own inbox, or the start of a job that will ask for a permit at once. The store has no
# code, so the sender of such a start writes the name of the limit into its letter.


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
