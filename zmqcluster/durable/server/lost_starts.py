"""Lost starts: backoff for a worker whose ``init`` or ``code_change`` may be what kills its nodes.

An ordinary start commits nothing before that code runs, so its loss leaves no trace. But the reason for the start
remains: overdue work, old letters, a key in ``start=``, or a record of the cluster supervisor that is taken over again.
A start for such a reason is *suspect*, and commits a *mark* first:

    no mark ──> commit one ──> init ──> it returns or fails: remove the mark
    a mark ───> the last start was lost: count that, pause, commit a new mark, and go on as above

Workers that were starting beside the culprit are lost with it. Their pauses differ, so they soon start without it.
Nobody is given up: a release with a fix starts the worker when its pause is over.

The mark is a row of its own. A commit of the worker's state would make a live rival stale, and a new worker has none.
Its name is a hash, because the row or its tombstone may outlast a ``forget``, and a key may be personal data.
A mark only protects the node, so a worker starts without one if the store refuses it.
"""

import asyncio
import logging
from typing import Any, NamedTuple

from zmqcluster.core import STATE_WRITER, at_end, current_scheduler, decode, encode, hash64
from zmqcluster.durable.state.agenda import spread_backoff_ms
from zmqcluster.durable.state.fields import DurableFields
from zmqcluster.durable.state.state_format import ALARMS, DEADLINE, JOBS, TIMEOUTS, entry_of, next_wake_ms
from zmqcluster.durable.state.state_writer import StateWriter, awake_servers
from zmqcluster.ids import Pid
from zmqcluster.stores.last_commit import STARTS_KIND
from zmqcluster.stores.row_store import InboxRange, Stage
from zmqcluster.stores.store import Change, Key, Saved

log = logging.getLogger("zmqcluster.durable")

OVERDUE_MS = 15_000  # well above the interval of the scan that starts sleeping workers
WAIT_MS_MAX = 8_000  # a start with a longer pause fails, so that callers and limits do not wait for it
VALID_MS = 3_600_000  # an older mark was left behind, as by a start that was not suspect and has succeeded
AT_EXIT = f"{STATE_WRITER}.start"  # key of an ``at_end``; sleep warns of those without this prefix
LOST = (
    "%s %r was lost with its node %d times in a row while it started, so its init or code_change may be what kills "
    "nodes. Its next start is in %.0f s"
)
NO_MARK = "%s %r: the mark of its start cannot be read, saved or removed, so lost starts may be miscounted: %r"


class StartPaused(Exception):
    """The start of a worker is refused until its pause is over."""


class StartMark(NamedTuple):
    """``at_ms`` is when the start has begun, or else when it may begin."""

    losses: int
    at_ms: int
    has_begun: bool


def may_be_suspect(fields: DurableFields, writer: StateWriter, key: Key, saved: Saved) -> bool:
    """Return whether a start runs code of the program, and earlier ones may have been lost. It asks nobody."""
    needs_conversion = saved.state is not None and saved.version < fields.version
    if not (fields.has_init or needs_conversion):
        return False
    is_limit = key.kind.startswith("zmqcluster.")
    if is_limit or not awake_servers(key.kind).has_workers:  # a plain supervisor would take a pause for a crash
        return False
    return _is_inbox_unknown(writer, key) or _is_repeated(writer, key, saved)


async def _is_suspect(writer: StateWriter, key: Key, saved: Saved) -> bool:
    """Decide on a start that ``may_be_suspect``. A peer may ask for it before this node's first scan."""
    if _is_repeated(writer, key, saved):
        return True
    first = InboxRange(key, writer.clock.unix_ms(), 1)
    return bool((await writer.queries.ask(writer.row_store.read_mail, first)).items)


def _is_inbox_unknown(writer: StateWriter, key: Key) -> bool:
    return awake_servers(key.kind).with_old_letters is None and writer.stage is not Stage.NO_ROWS


def _is_repeated(writer: StateWriter, key: Key, saved: Saved) -> bool:
    servers = awake_servers(key.kind)
    if key in writer.gate.repeated or key.name in (servers.with_old_letters or ()) or key.name in servers.kept_awake:
        return True
    try:
        tables = {name: entry_of(saved.state, name) for name in (ALARMS, TIMEOUTS, JOBS, DEADLINE)}
        due_ms = next_wake_ms({name: table for name, table in tables.items() if table})
        return due_ms is not None and due_ms + OVERDUE_MS < writer.clock.unix_ms()
    except Exception:  # the worker reports a damaged state; this may run in the state writer, which all others need
        return False


class MarkedStart:
    """One start of the worker ``key`` that ``may_be_suspect``, in the process ``pid``."""

    def __init__(self, writer: StateWriter, key: Key, pid: Pid) -> None:
        self._writer = writer
        self._key = key
        self._pid = pid
        self._row = Key(STARTS_KIND, f"{hash64(ascii(tuple(key)).encode()):016x}")
        self._revision = 0
        self._has_begun = False

    async def begin(self, saved: Saved) -> None:
        """If the start is suspect, wait out the pause after lost starts, and commit the mark.

        Raises:
            StartPaused: too much of the pause is left.
        """
        try:
            if await _is_suspect(self._writer, self._key, saved):
                await self._pause_and_mark()
        except StartPaused:
            raise
        except Exception as error:  # an outage is waited out, so the store has refused, or the mark is damaged
            self._report(error)

    async def _pause_and_mark(self) -> None:
        clock = self._writer.clock
        mark = await self._read()
        if mark.has_begun:
            mark = await self._count_loss(mark)
        # The clock of the node that has set the time may be ahead. Its error must not lengthen a short pause.
        left_ms = min(mark.at_ms - clock.unix_ms(), spread_backoff_ms(mark.losses, self._key))
        if left_ms > WAIT_MS_MAX:
            raise StartPaused(LOST % (*self._key, mark.losses, left_ms / 1000))
        if left_ms > 0:
            await asyncio.sleep(left_ms / 1000)
        self._has_begun = True
        at_end(self._pid, AT_EXIT, lambda _: self.end())
        await self._commit(StartMark(mark.losses, clock.unix_ms(), has_begun=True))

    def end(self) -> None:
        """Remove the mark: the start has succeeded or failed, and the node lives."""
        if self._has_begun and current_scheduler().is_alive(self._writer.pid):
            self._has_begun = False
            self._commit(None).add_done_callback(self._on_removed)

    def _on_removed(self, answer: asyncio.Future[bool]) -> None:
        if not answer.cancelled() and (error := answer.exception()) is not None:
            self._report(error)

    def _report(self, error: BaseException) -> None:
        if self._writer.may_log(NO_MARK):
            log.warning(NO_MARK, *self._key, error)

    async def _read(self) -> StartMark:
        saved = await self._writer.read(self._row)
        self._revision = saved.revision
        if saved.state is not None:
            stored: Any = decode(saved.state)
            mark = StartMark(*stored["mark"][:3])
            if self._writer.clock.unix_ms() < mark.at_ms + VALID_MS:
                return mark
        return StartMark(0, 0, has_begun=False)

    async def _count_loss(self, lost: StartMark) -> StartMark:
        losses = lost.losses + 1
        pause_ms = spread_backoff_ms(losses, self._key)
        mark = StartMark(losses, self._writer.clock.unix_ms() + pause_ms, has_begun=False)
        if pause_ms:
            log.warning(LOST, *self._key, losses, pause_ms / 1000)
            await self._commit(mark)
        return mark

    def _commit(self, mark: StartMark | None) -> asyncio.Future[bool]:
        """A refusal needs no handling: another instance starts at the same time, and has its own mark."""
        state = None if mark is None else encode({"mark": list(mark)})
        editor = f"start {self._pid!r} {self._pid.incarnation}"
        return self._writer.submit(Change(self._row, editor, self._revision, 1, state))
