"""The index entries of a running server, which are committed with its state.

The core compares the attributes in ``indexed`` by identity at each change, and calls ``update_entries`` if one differs.
An instance assumes that the entries of the state that it has loaded are right. Making them so is the backfill's work.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from zmqcluster.core import CommitTracker
from zmqcluster.otp.durable.indexes.columns import json_of
from zmqcluster.otp.durable.indexes.job_entries import OUTDATED
from zmqcluster.otp.durable.jobs.record import JOBS
from zmqcluster.otp.durable.state_format import split_entries
from zmqcluster.stores.row_store import IndexedChange
from zmqcluster.stores.store import Change

__all__ = ["assume_entries", "attach_entries", "rewrite_entries", "update_entries"]

MUTABLE = (list, dict, tuple)
UNKNOWN = object()


class Snapshot(NamedTuple):
    """Stands for a value that may change in place. It is never that value, so each change compares them."""

    text: object


def rewrite_entries(state: CommitTracker) -> None:
    """Have the next change write all entries of the class's own indexes."""
    before = state.indexed or {}
    state.indexed = {JOBS: before[JOBS]} if JOBS in before else {"": UNKNOWN}


def assume_entries(state: CommitTracker, server: Any, loaded: bytes) -> None:
    """Remember the attributes as they were loaded."""
    fields, attributes = state.fields, vars(server)
    made = fields.factories.keys() & fields.indexed_names
    if not made or made <= split_entries(loaded).keys():  # else the backfill has had another default
        state.indexed = {name: _remembered(attributes.get(name)) for name in fields.indexed_names}


def update_entries(state: CommitTracker, server: Any) -> None:
    """Add the entries that have changed to the next commit. If it raises StateNotEncodable, it has added none."""
    fields, attributes, before = state.fields, vars(server), state.indexed or {}
    now, changed = {}, set()
    for name in fields.indexed_names:
        old, value = before.get(name, UNKNOWN), attributes[name]
        if old is not value:
            if isinstance(value, MUTABLE):
                value = _remembered(value)
            if type(old) is not type(value) or not _is_same(old, value):
                changed.add(name)
        now[name] = value
    if changed:
        entries = dict(state.entries or ())
        for index in fields.indexes:
            if not changed.isdisjoint(index.names):
                entries[index.name] = index.entries_of(attributes)
        state.entries = entries
    if JOBS in before:  # see job_entries.py
        before[JOBS].on_settled(state)
    state.indexed = now or None


def attach_entries(state: CommitTracker, change: Change) -> IndexedChange:
    """Return the change for the next request, with the entries that have waited for it."""
    made = tuple.__new__(IndexedChange, change)
    entries: dict[str, Any] = state.entries or {}
    if OUTDATED in entries:
        entries.pop(OUTDATED).add_to(entries, change.state)
    made.entries, state.entries = entries, None
    return made


def _remembered(value: object) -> object:
    if not isinstance(value, MUTABLE):
        return value
    try:
        return Snapshot((json_of(value), repr(value) if isinstance(value, tuple) else ""))
    except ValueError:  # ``entries_of`` reports it, with the name of the attribute
        return Snapshot(object())


def _is_same(old: object, new: object) -> bool:
    """``==`` is not enough for the digits of a Decimal, or for a local time that occurs twice."""
    return old == new if type(old) in (str, int, Snapshot) else repr(old) == repr(new)
