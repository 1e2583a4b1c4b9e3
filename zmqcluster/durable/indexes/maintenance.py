"""Maintenance of indexes: the entries that are committed with a server's state, and the nodes that write them.

An entry is a key under which an index finds the server. The entries of a class's own indexes come from its attributes.
The core compares the attributes in ``state.indexed`` by identity at each change, and calls ``update_entries`` if one
differs. Changed entries wait in ``state.entries`` for the next commit. An instance assumes that the entries of the
state that it has loaded are right. Making them so is the backfill's work.

Every class also maintains the built-in index "zc.jobs", even if a release has removed its last job. Its entries depend
only on the ``zc.*`` entries of a state:

    status NUL | hash of the method | hash of an awaited signal     one for each distinct triple of a worker
    "+" status NUL | surplus, 4 bytes                               if it has more or fewer jobs than such entries

So the jobs of a status are counted without their states, and the entry that finds a job stays while others come and go.
A running job has no entry, because ``Store.due`` finds its worker: a job that just succeeds writes none.

A *host* is a node that saves states of a kind. It *declares* the indexes of its class, and writes their entries with
each commit. During a deploy, hosts may declare different indexes, and an index can be built only when all agree. A node
without a store reads an index through a host.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import lru_cache
from hashlib import blake2b
from itertools import repeat
from typing import Any, NamedTuple

from zmqcluster.core import CommitTracker, current_scheduler, hash64
from zmqcluster.durable.indexes.catalog import Catalog, Definition
from zmqcluster.durable.indexes.definition import json_of
from zmqcluster.durable.jobs.host import ServerJobs
from zmqcluster.durable.jobs.record import FAILED, Job, all_just_run, listed_jobs
from zmqcluster.durable.jobs.row_format import encode_name
from zmqcluster.durable.state.peer_requests import ask_all, ask_any
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import JOBS, entry_of, split_entries
from zmqcluster.durable.state.state_writer import awake_servers
from zmqcluster.errors import DecodeError, IndexNotReady, NoConnectionError, NoProcessError, NotExported, RemoteExit
from zmqcluster.otp import erpc
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.row_store import IndexedChange, with_entries
from zmqcluster.stores.store import Change
from zmqcluster.support.node_local import NodeKey

MUTABLE = (list, dict, tuple)
UNKNOWN = object()

JOBS_DEFINITION: Definition = {
    "attributes": [[name, ["str"]] for name in ("status", "method", "signal")], "columns": [], "fingerprint": "jobs-1",
}
HASH_BYTES, SURPLUS_BYTES = 8, 4
OUTDATED = ""  # in the ``entries`` of a running server: its JobEntries, until the next commit
FEW_JOBS = 4  # going through so many jobs after a message is faster than decoding a state
FEW_ENTRIES = 16  # with more entries, those of waits that have ended are not removed one by one
CHANGED_MAX = 100  # with more jobs that have changed, all are counted again
NO_COLUMNS = b"{}"

Declared = dict[str, Definition]  # by the name of the index
HOSTED: NodeKey[dict[str, list[Any]]] = NodeKey("durable.hosted")
ANSWER_S = 2.0
HOST_S = 30.0  # for a read through a host
NO_HOST = "this node has no store, and no connected node hosts the kind"


class MutableValue(NamedTuple):
    """Stands for a value that may change in place. It is never that value, so each change compares them."""

    text: object


class IndexingState(SavedState):
    """The state of a server, with its entries. The core calls ``update_entries`` and ``attach_entries``."""

    __slots__ = ()

    def rewrite_entries(self) -> None:
        """Have the next change write all entries of the class's own indexes."""
        before = self.indexed or {}
        self.indexed = {JOBS: before[JOBS]} if JOBS in before else {"": UNKNOWN}

    def rewrite_all_entries(self, dropped: Iterable[str]) -> dict[bytes, bytes]:
        """As ``rewrite_entries``, also for the index of jobs and the dropped ones. Return the entries of the jobs."""
        self.rewrite_entries()
        own = {index.name for index in self.fields.indexes}  # the request may be older than a deploy
        self.entries = {**{name: {} for name in dropped if name not in own}, **(self.entries or {})}
        self.entries[JOBS] = job_entries_in(self.encoded)
        return self.entries[JOBS]

    def assume_entries(self, server: Any, loaded: bytes) -> None:
        """Remember the attributes as they were loaded."""
        fields, attributes = self.fields, vars(server)
        made = fields.factories.keys() & fields.indexed_names
        if not made or made <= split_entries(loaded).keys():  # else the backfill has had another default
            self.indexed = {name: _remembered(attributes.get(name)) for name in fields.indexed_names}
            for index in fields.indexes:
                for name in index.sources:
                    self.indexed[name] = attributes[name]

    def update_entries(self, server: Any) -> None:
        """Add the entries that have changed to the next commit. If it raises StateNotEncodable, it has added none."""
        fields, attributes, before = self.fields, vars(server), self.indexed or {}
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
            entries = dict(self.entries or ())
            for index in fields.indexes:
                if not changed.isdisjoint(index.names):
                    entries[index.name] = index.entries_of(attributes)
            self.entries = entries
        for index in fields.indexes:
            for name in index.sources:
                now[name] = attributes[name]
                if before.get(name, UNKNOWN) is not now[name] and name not in changed:
                    self.entries = {**(self.entries or {}), index.name: index.entries_of(attributes)}
                    changed.update(index.sources)
        if JOBS in before:  # a job has changed, and this is the JobEntries
            before[JOBS].on_settled(self)
        self.indexed = now or None

    def attach_entries(self, change: Change, entries: dict[str, Any]) -> IndexedChange:
        """Return the change for the next request, with the entries that have waited for it."""
        if OUTDATED in entries:
            entries.pop(OUTDATED).add_to(entries, change.state)
        return with_entries(change, entries)


def _remembered(value: object) -> object:
    if not isinstance(value, MUTABLE):
        return value
    try:
        return MutableValue((json_of(value), repr(value) if isinstance(value, tuple) else ""))
    except ValueError:  # ``entries_of`` reports it, with the name of the attribute
        return MutableValue(object())


def _is_same(old: object, new: object) -> bool:
    """``==`` is not enough for the digits of a Decimal, or for a local time that occurs twice."""
    return old == new if type(old) in (str, int, MutableValue) else repr(old) == repr(new)


# --- the built-in index of jobs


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


class JobCounts:
    """The jobs of a state that has these decoded ``zc.*`` entries, counted by what finds them."""

    __slots__ = ("_counts", "_failed", "_listed")

    def __init__(self, internal: Mapping[str, Any]) -> None:
        self._listed = listed_jobs(internal)
        self._counts = Counter(self._listed.values())
        self._failed: dict[str, int] = dict(internal.get(FAILED) or {})

    @classmethod
    def of(cls, state: bytes | None) -> JobCounts:
        """Count the jobs of a stored state. A corrupt one has no job that could be listed."""
        try:
            return cls({name: entry_of(state, name) for name in (JOBS, FAILED)})
        except DecodeError:
            return cls({})

    def update(self, internal: Mapping[str, Any], job_ids: Collection[str]) -> None:
        """Count these jobs again, as they are now. No other unfinished job may have changed."""
        for job_id in job_ids:
            before = self._listed.pop(job_id, None)
            if before is not None:
                self._counts[before] -= 1
                if not self._counts[before]:
                    del self._counts[before]
        now = listed_jobs(internal, job_ids)
        self._listed.update(now)
        self._counts.update(now.values())
        self._failed = dict(internal.get(FAILED) or {})

    def entries(self) -> dict[bytes, bytes]:
        """Return their entries in the index JOBS."""
        return _entries_of(self._counts.items(), self._failed)


def _entries_of(counts: Iterable[tuple[tuple[str, ...], int]], failed: Mapping[str, int]) -> dict[bytes, bytes]:
    """Return the entries for so many unfinished jobs by what finds them, and so many failed ones by their method."""
    triples: set[tuple[str, str, str]] = set()
    surplus: dict[str, int] = {}
    for method, count in failed.items():
        triples.add(("failed", method, ""))
        surplus["failed"] = surplus.get("failed", 0) + count
    for (status, method, *signals), count in counts:
        surplus[status] = surplus.get(status, 0) + count
        for signal in signals or ("",):
            triples.add((status, method, signal))
    if not triples:
        return {}
    for status, _, _ in triples:
        surplus[status] -= 1
    keys = [entry_key(*triple) for triple in triples]
    keys += [surplus_prefix(status) + n.to_bytes(SURPLUS_BYTES, signed=True) for status, n in surplus.items() if n]
    return dict.fromkeys(sorted(keys), NO_COLUMNS)


def job_entries(internal: Mapping[str, Any]) -> dict[bytes, bytes]:
    """Return the entries in the index JOBS of a state that has these decoded ``zc.*`` entries."""
    return _entries_of(zip(listed_jobs(internal).values(), repeat(1)), internal.get(FAILED) or {})


def job_entries_in(state: bytes | None) -> dict[bytes, bytes]:
    """As ``job_entries``, for a stored state."""
    return JobCounts.of(state).entries()


class JobEntries:
    """The entries of a running server in the index of jobs. Make it before the first change of a job.

    They are computed from a settled state, so a handler that is rolled back leaves none. A server with many jobs
    or waits computes them only once for each commit. It keeps its counts for the next commit, unless a handler
    changes jobs without naming them.
    """

    __slots__ = ("_changed", "_counts", "_is_outdated", "_sent")

    def __init__(self, state: CommitTracker) -> None:
        internal = state.extra_fields
        self._sent = job_entries(internal) if JOBS in internal or FAILED in internal else None
        self._is_outdated = False
        self._counts: JobCounts | None = None  # as of the last ``on_settled``
        self._changed: set[str] | None = None  # the ids of the jobs that have changed since; None if any may have

    def on_change(self, state: CommitTracker, job_id: str | None = None) -> None:
        """Have ``update_entries`` call ``on_settled`` with the next change, unless all jobs just run."""
        internal = state.extra_fields
        if not (self._sent or self._is_outdated or FAILED in internal) and all_just_run(internal):
            self._changed = None
            return
        self._note(job_id)
        state.indexed = {**(state.indexed or {}), JOBS: self}

    def on_waits_changed(self, state: CommitTracker, job: Job, signals: Collection[str]) -> None:
        """As ``on_change``, unless the entries are too many to write for each wait, and have these signals already."""
        sent = self._sent or {}
        is_costly = len(sent) > FEW_ENTRIES and not self._is_outdated
        if is_costly and all(entry_key(job.shown_status, job.name, signal) in sent for signal in signals):
            self._note(job.id)
        else:
            self.on_change(state, job.id)

    def on_rewritten(self, entries: dict[bytes, bytes]) -> None:
        """Note that the next commit replaces all entries with these, which lack those of waits that have ended."""
        self._sent = entries or None

    def _note(self, job_id: str | None) -> None:
        if job_id is None or len(self._changed or ()) >= CHANGED_MAX:
            self._changed = None
        elif self._changed is not None:
            self._changed.add(job_id)

    def on_settled(self, state: Any) -> None:
        """Add the entries to the next commit if they have changed. With many, leave that to ``add_to``."""
        counts = self._counts
        changed = self._changed
        self._counts = None
        self._changed = set()
        if state.writer.indexes.store is None:
            return
        is_large = len(state.extra_fields.get(JOBS, ())) > FEW_JOBS or len(self._sent or ()) > FEW_ENTRIES
        if self._is_outdated or is_large:
            if counts is not None and changed is not None:
                counts.update(state.extra_fields, changed)
                self._counts = counts
            self._is_outdated = True
            state.entries = {**(state.entries or {}), OUTDATED: self}
            return
        own = job_entries(state.extra_fields)
        if own != (self._sent or {}):
            self._sent = own or None
            state.entries = {**(state.entries or {}), JOBS: own}

    def add_to(self, entries: dict[str, Any], state: bytes | None) -> None:
        """Add them to the ``entries`` of a commit if they have changed, or if a backfill has asked for them."""
        if self._counts is None:
            self._counts = JobCounts.of(state)
        own = self._counts.entries()
        if JOBS in entries or own != (self._sent or {}):
            entries[JOBS] = own
        self._sent = own or None
        self._is_outdated = False


# --- the hosts of a kind


class Hosts(NamedTuple):
    """What the other hosts of a kind have answered."""

    declared: dict[str, Declared]  # by the name of the node
    is_whole: bool  # as far as this node can tell, no further node saves states

    def without(self, name: str, definition: Definition) -> list[str]:
        """Return the hosts that lack an index, or define it differently."""
        return [host for host, declared in self.declared.items() if declared.get(name) != definition]


def hosted_classes() -> dict[str, list[Any]]:
    """Return the DurableFields of this node by kind, the latest last. A kind has several after ``sys.change_code``."""
    return current_scheduler().node_local.setdefault(HOSTED, {})


@remote(name="zmqcluster.indexes:declared")
def declared_here(kind: str) -> Declared | None:
    """Return the indexes that each commit of this node maintains; None if it does not host the kind."""
    classes = [{index.name: index.stored for index in each.indexes} for each in hosted_classes().get(kind, ())]
    if not classes:
        return None
    latest = classes[-1]
    in_all = {name: stored for name, stored in latest.items() if all(each.get(name) == stored for each in classes)}
    return {**in_all, JOBS: JOBS_DEFINITION}


def wanted_here(kind: str, catalog: Catalog) -> Declared:
    """Return the indexes that the catalog should list. That of jobs is built once a class has had a job, and stays."""
    has_jobs = JOBS in catalog.indexes or any(each.has_jobs for each in hosted_classes().get(kind, ()))
    return {name: stored for name, stored in (declared_here(kind) or {}).items() if has_jobs or name != JOBS}


@remote(name="zmqcluster.indexes:rewrite")
def rewrite_here(kind: str, names: list[str], dropped: list[str]) -> None:
    """Have the next change of each of these servers write its entries, and delete those of the dropped indexes."""
    if kind in hosted_classes():
        for state in filter(None, map(awake_servers(kind).find, names)):
            assert isinstance(state, IndexingState)
            job_entries = state.rewrite_all_entries(dropped)
            jobs = state.find(ServerJobs)
            if jobs is not None:
                jobs.on_index_rewritten(job_entries)


async def leave_to_instances(kind: str, names: list[str], dropped: list[str]) -> None:
    """Ask the running servers with these names, on all nodes, to write their own entries.

    The backfill needs this for a server that changes all the time, because the store refuses each of its repairs.
    """
    rewrite_here(kind, names, dropped)
    await ask_all(rewrite_here, kind, names, dropped, timeout_s=ANSWER_S)


async def ask_hosts(kind: str) -> Hosts:
    """Ask the other members which indexes of a kind they maintain."""
    own = node()
    outcomes = await ask_all(declared_here, kind, timeout_s=ANSWER_S)
    declared = {}
    has_failed = False
    for peer, outcome in outcomes.items():
        if isinstance(outcome, erpc.Failed):
            has_failed |= not isinstance(outcome.error, NotExported)  # a program without servers lacks the function
        elif isinstance(outcome.value, dict):
            declared[peer] = outcome.value
    have_members_changed = outcomes.keys() != set(own.nodes_without_clients())
    is_searching = not outcomes and any(getattr(each, "expects_peers", False) for each in own.topologies)
    is_missing = own.links is not None and (own.links.lost_nodes() or own.unreached_nodes())
    return Hosts(declared, not (has_failed or have_members_changed or is_searching or is_missing))


async def ask_any_host(kind: str, index: str, function: Callable[..., Any], *arguments: object) -> Any:
    """Return what an exported function returns on a host of the kind, for a node without a store.

    ``function`` returns None on a node that does not host the kind, and a text if the store is unreachable.

    Raises:
        OSError: no host can reach its store. IndexNotReady: there is no host.
    """
    store_error: OSError | None = None

    async def ask(peer: str) -> Any:
        nonlocal store_error
        reply = await erpc.call(peer, function, *arguments, timeout_s=HOST_S)
        if isinstance(reply, str):
            store_error = OSError(f"{peer} cannot reach its store: {reply}")
            return None
        return reply

    peers = node().nodes_without_clients()
    first = hash64(str(node().name).encode()) % len(peers) if peers else 0  # clients prefer different hosts
    host_is_gone = (NotExported, NoConnectionError, NoProcessError, RemoteExit)
    answer = await ask_any(peers[first:] + peers[:first], ask, skip_on=host_is_gone)
    if answer.value is None:
        raise store_error or IndexNotReady(kind, index, NO_HOST)
    return answer.value
