"""The entries of the built-in index "zc.jobs". They depend only on the internal entries of a state.

    status NUL | hash of the method | hash of an awaited signal     one for each distinct triple of a worker
    "+" status NUL | surplus, 4 bytes                               if it has more or fewer jobs than such entries

So the jobs of a status are counted without their states, and the entry that finds a job stays while others come and go.
A running job has no entry, because ``Store.due`` finds its worker: a job that just succeeds writes none.

Every class maintains the index, also one whose last job a release has removed.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from hashlib import blake2b
from typing import Any

from zmqcluster.core import CommitTracker
from zmqcluster.errors import DecodeError
from zmqcluster.otp.durable.indexes.catalog import Definition
from zmqcluster.otp.durable.jobs.record import FAILED, JOBS, all_just_run, encode_name, records_of
from zmqcluster.otp.durable.state_format import entry_of

__all__ = [
    "HASH_BYTES", "JOBS_DEFINITION", "OUTDATED", "JobEntries",
    "entry_key", "job_entries", "job_entries_in", "name_hash", "status_prefix", "surplus_of", "surplus_prefix",
]

JOBS_DEFINITION: Definition = {
    "attributes": [[name, ["str"]] for name in ("status", "method", "signal")], "columns": [], "fingerprint": "jobs-1",
}
HASH_BYTES, SURPLUS_BYTES = 8, 4
OUTDATED = ""  # in the ``entries`` of a running server: its JobEntries, until the next commit
FEW_JOBS = 4  # to go through so many after a message is faster than to decode a state
NO_COLUMNS = b"{}"


@lru_cache(1024)
def name_hash(name: str) -> bytes:
    return blake2b(encode_name(name), digest_size=HASH_BYTES).digest()


def status_prefix(status: str) -> bytes:
    return f"{status}\0".encode()


def surplus_prefix(status: str) -> bytes:
    return b"+" + status_prefix(status)


def surplus_of(key: bytes) -> int:
    return int.from_bytes(key[-SURPLUS_BYTES:], signed=True)


def entry_key(status: str, method: str, signal: str) -> bytes:
    return status_prefix(status) + name_hash(method) + name_hash(signal)


def job_entries(internal: Mapping[str, Any]) -> dict[bytes, bytes]:
    """Return the entries in the index JOBS of a state that has these decoded ``zc.*`` entries."""
    triples: set[tuple[str, str, str]] = set()
    surplus: dict[str, int] = {}
    if failed := internal.get(FAILED):
        triples, surplus = {("failed", method, "") for method in failed}, {"failed": sum(failed.values())}
    for record in records_of(internal).values():
        status = record.shown_status
        if status != "running":
            surplus[status] = surplus.get(status, 0) + 1
            for signal in record.awaited_signals or ("",):
                triples.add((status, record.name, signal))
    if not triples:
        return {}
    for status, _, _ in triples:
        surplus[status] -= 1
    keys = [entry_key(*triple) for triple in triples]
    keys += [surplus_prefix(status) + n.to_bytes(SURPLUS_BYTES, signed=True) for status, n in surplus.items() if n]
    return dict.fromkeys(sorted(keys), NO_COLUMNS)


def job_entries_in(state: bytes | None) -> dict[bytes, bytes]:
    """As ``job_entries``, for a stored state. A corrupt one has no job that could be listed."""
    try:
        return job_entries({name: entry_of(state, name) for name in (JOBS, FAILED)})
    except DecodeError:
        return {}


class JobEntries:
    """The entries of a running server. Make it before the first change of a job.

    They are computed from a settled state, so a handler that is rolled back leaves none. A server with many jobs
    computes them only once for each commit.
    """

    __slots__ = ("_is_outdated", "_sent")

    def __init__(self, state: CommitTracker) -> None:
        internal = state.extra_fields
        self._sent = job_entries(internal) if JOBS in internal or FAILED in internal else None
        self._is_outdated = False

    def on_change(self, state: CommitTracker) -> None:
        """Have server_entries.py call ``on_settled`` with the next change, unless all jobs just run."""
        internal = state.extra_fields
        if not (self._sent or self._is_outdated or FAILED in internal) and all_just_run(internal):
            return
        state.indexed = {**(state.indexed or {}), JOBS: self}

    def on_settled(self, state: Any) -> None:
        if state.writer.indexes.store is None:
            return
        if self._is_outdated or len(state.extra_fields.get(JOBS, ())) > FEW_JOBS:
            self._is_outdated = True
            state.entries = {**(state.entries or {}), OUTDATED: self}
        elif (own := job_entries(state.extra_fields)) != (self._sent or {}):
            self._sent, state.entries = own or None, {**(state.entries or {}), JOBS: own}

    def add_to(self, entries: dict[str, Any], state: bytes | None) -> None:
        """Add them to the ``entries`` of a commit if they have changed, or if a backfill has asked for them."""
        own = job_entries_in(state)
        if JOBS in entries or own != (self._sent or {}):
            entries[JOBS] = own
        self._sent, self._is_outdated = own or None, False
