"""The changes that steps make to their arguments. They are saved with a step, and a resumed job gets them in place.

    the job asks for a step ──> a DataSnapshot ──> the step ends ──> the differences go into its row
    a resumed job asks for it ──> the changed objects are found ──> the turn of the change ──> they are written

Rules:

- Nothing here raises into the job, whose ``except`` would undo a step that has succeeded. A change that cannot be saved
  or repeated holds the job when it replays the step. After ``accept`` the job continues without that change.
- A snapshot cannot tell who has changed an object: its step, a concurrent one, or the job's own code. So a change says
  what the object was when the step ended, and is repeated at the same point: after the end that the job had last seen.
- An object that outlives its attempt, such as a client that is a dataclass, is not the job's. It is known by the steps
  of an earlier attempt or another job having changed it. Its changes are neither saved nor repeated.
- A private field may be a cache or a connection. A change in it that cannot be saved or repeated holds no job.
"""

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from heapq import heappop, heappush
from sys import getrefcount
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from zmqcluster.core import decode, encode
from zmqcluster.durable.jobs.attempt import OpenStep, OpenSteps
from zmqcluster.durable.jobs.fingerprints import PLAIN, binds_arguments
from zmqcluster.durable.jobs.replay import JobHistory
from zmqcluster.durable.jobs.row_format import VALUE_BYTES_MAX, StepRecord, decode_name, encode_name
from zmqcluster.durable.jobs.snapshots import DataChange, DataSnapshot, Path, Rewrite, is_record, objects_along
from zmqcluster.errors import EncodeError
from zmqcluster.native.codec import decode_stored, encode_stored

JOB_BYTES_MAX = 64 * 1024 * 1024  # of all changes of one job
LOST = (
    "its step {0!r} has changed an argument, and that change cannot be restored: {1}. Let the step return what the job "
    "needs. With `jobs --accept` the job continues without that change"
)
MIXED = (
    "its step {0!r} has saved a changed argument while the step {1!r} was using it too. That step runs again, and may "
    "repeat its part of the change. Let concurrent steps return their results. With `jobs --accept` the job continues"
)

CHANGED_RECORDS: WeakValueDictionary[int, Any] = WeakValueDictionary()  # by any step in this OS process, by their ids
SLOTTED_RECORDS: OrderedDict[int, Any] = OrderedDict()  # the same, for those that allow no weak reference
SLOTTED_MAX = 10_000


@dataclass(slots=True)
class Closure:
    """The function of a step, with a value that it may change. Unlike an argument, the value is not compared."""

    function: Callable[[], Awaitable[Any]]
    value: object

    async def __call__(self) -> Any:
        return await self.function()


def roots_of(function: Any, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return what a step may change. Saved paths begin with a position in this tuple."""
    if type(function) is Closure:
        return (function.value,)
    if type(function) is partial and binds_arguments(function):
        return (*function.args, *arguments, *(function.keywords[name] for name in sorted(function.keywords)))
    return arguments


def snapshot_of(roots: tuple[Any, ...]) -> DataSnapshot | None:
    """Return None if a step can change nothing in its arguments."""
    if PLAIN.issuperset(map(type, roots)):
        return None
    try:
        snapshot = DataSnapshot(roots)
    except RuntimeError:  # another thread has resized a container, which is therefore not the job's
        return None
    return None if snapshot.is_empty else snapshot


class SavedChanges(NamedTuple):
    """``StepRecord.changes``, decoded."""

    seen: int  # the number of the last end that the job had got
    sharers: list[bytes]  # the encoded names of the other steps that were running with a changed object
    entries: list[bytes]  # each is an encoded DataChange, or else its path and why it was not saved


class Repetition(NamedTuple):
    """The changes of a step that a resumed job has asked for."""

    number: int
    name: str
    seen: int
    lost_sharer: str  # one that was never saved, or ""
    rewrites: list[Rewrite]


class ChangedArguments:
    """The changes of the steps of one attempt."""

    def __init__(self, open_steps: OpenSteps, history: JobHistory, accepted_number: int) -> None:
        self._open = open_steps
        self._history = history
        self._accepted_number = accepted_number
        self._own_ids: set[int] = set()  # among CHANGED_RECORDS
        self._due: list[Repetition] = []  # a heap

    def _claim(self, objects: Iterable[Any]) -> bool:
        """Note the objects along the path to a change. Return False if one of them is not this attempt's."""
        for record in filter(is_record, objects):
            if id(record) not in CHANGED_RECORDS and id(record) not in SLOTTED_RECORDS:
                self._own_ids.add(id(record))
                _note_changed(record)
            elif id(record) not in self._own_ids:
                return False
        return True

    def _tell_others(self, name: str, ids: Iterable[int]) -> list[OpenStep]:
        """Let unfinished steps save these objects even if they find them as before. Return those steps."""
        others = (each for each in self._open.values() if each.name != name and not each.number)
        return [each for each in others if each.snapshot is not None and each.snapshot.doubt(ids)]

    # --- saving

    def encode(self, step: OpenStep, seen: int) -> bytes:
        """Return what a step has changed so far, for its row; b"" if nothing."""
        assert step.snapshot is not None
        sharers = []
        try:
            objects = step.snapshot.changed()
            if not objects:
                return b""
            sharers = [each for each in self._tell_others(step.name, objects) if each.phase == "working"]
            entries = [_entry(*each) for each in step.snapshot.changes(objects) if self._claim(each[0])]
        except Exception as error:  # of the program's classes, or because a thread still changes the arguments
            entries = [encode(((), type(error).__name__))]
        entries = list(filter(None, entries))
        if not entries:
            return b""
        names = [encode_name(each.name) for each in sharers]
        size_bytes = sum(map(len, entries + names))
        if size_bytes > min(VALUE_BYTES_MAX, JOB_BYTES_MAX - self._history.changes_bytes):
            names, entries = [], [encode(((), f"its {size_bytes} bytes are too many"))]
        return encode((seen, names, entries))

    # --- repeating

    def plan(self, name: str, saved: StepRecord, roots: tuple[Any, ...]) -> str | None:
        """Find what a replayed step has changed, when the job asks for it. Return why the job must be held, if so."""
        fields: Any = decode(saved.changes)
        changes = SavedChanges(*fields[: len(SavedChanges._fields)])
        is_accepted = saved.number <= self._accepted_number
        rewrites: list[Rewrite] = []
        for entry in changes.entries:
            problem = self._plan_entry(entry, roots, rewrites)
            if problem is not None and not is_accepted:
                return LOST.format(name, problem)
        lost = [each for each in map(decode_name, changes.sharers) if each not in self._history.saved_names]
        lost_sharer = lost[0] if lost and not is_accepted else ""
        heappush(self._due, Repetition(saved.number, name, changes.seen, lost_sharer, rewrites))
        return None

    def _plan_entry(self, entry: bytes, roots: tuple[Any, ...], rewrites: list[Rewrite]) -> str | None:
        along: list[Any] = []
        path: Path = ()
        try:
            fields: Any = decode_stored(entry)
            path = fields[0]
            along.extend(objects_along(roots, path))
            if len(fields) >= len(DataChange._fields):
                if self._claim(along):
                    rewrites.append(Rewrite(roots, DataChange(*fields[: len(DataChange._fields)])))
                return None
            problem = str(fields[1])
        except Exception as error:  # also DecodeError, and those of the program's classes
            problem = str(error)
        return problem if self._claim(along) and not _is_private(along, path) else None

    def repeat_up_to(self, end: StepRecord) -> str | None:
        """Make the changes that came before the job got this end. Return why the job must be held, if so."""
        has_turn = end.status != "cancelled"  # a cancellation is a part of the reaction to an earlier end
        while self._due and (self._due[0].number <= end.number or (has_turn and self._due[0].seen < end.number)):
            due = heappop(self._due)
            if all(each.is_done() for each in due.rewrites):  # the job's own code has made them
                continue
            if due.lost_sharer:
                return MIXED.format(due.name, due.lost_sharer)
            try:
                for each in due.rewrites:
                    each.write()
            except Exception as error:  # a deploy has made the object immutable
                if due.number > self._accepted_number:
                    return LOST.format(due.name, error)
            self._tell_others(due.name, [id(each.data) for each in due.rewrites])
        return None


def _note_changed(record: object) -> None:
    try:
        CHANGED_RECORDS[id(record)] = record
    except TypeError:
        for _ in range(2):  # each new record looks at two old ones, and drops those that nothing else refers to
            with suppress(KeyError):
                oldest = SLOTTED_RECORDS.popitem(last=False)
                if getrefcount(oldest[1]) > 2 and len(SLOTTED_RECORDS) < SLOTTED_MAX:  # the pair and the argument
                    SLOTTED_RECORDS[oldest[0]] = oldest[1]
        SLOTTED_RECORDS[id(record)] = record


def _entry(along: list[Any], path: Path, change: DataChange | None) -> bytes:
    """Return an item of ``SavedChanges.entries``, or b"" to leave the change out."""
    problem = f"it is in a {type(along[-1]).__qualname__}" if along else "it is in the key of a dict"
    if change is not None:
        try:
            return encode_stored(tuple(change))[0]
        except EncodeError as error:
            problem = error.problem
    return b"" if _is_private(along, path) else encode_stored((path, problem))[0]


def _is_private(along: list[Any], path: Path) -> bool:
    """Return whether a path leads through a private field of a record."""
    fields = (str(key) for owner, key in zip(along, path[1:], strict=False) if is_record(owner))
    return any(name.startswith("_") and name != "__dict__" for name in fields)
