"""Interface of a store: where durable servers persist their state.

    writer of a node ──save([change, ...])──> one transaction ──> [True, False, ...]

A change is accepted if its process wrote the row last, or if nobody has written since that process loaded the row
(optimistic concurrency). A change whose answer was lost can therefore be retried, and counts once. If a partition
leaves two instances of a server, the later writer either builds on the other's commit or is refused as stale. Two kinds
of change are always accepted:

- a change whose row is missing, because it was deleted with SQL. The running server has the state, and restores it.
- a change without a state, which deletes the server's state. The row stays, so that a running instance is refused. An
  SQL store refuses such a change only if it arrives late: the server was deleted and recreated since ``loaded``.

A store of your own needs the methods of ``Store``. They raise OSError or TimeoutError while the store is
unreachable, and are then retried. A store that detects a restored backup raises RevisionsWentBack. Any other error
terminates the servers that wait for the request, and so does a TimeoutError that recurs while other commits succeed.

Our stores declare what else they can do by optional attributes, so that nobody asks for their class:

    forget_step                  makes a deletion a compare-and-swap: durable/cleanup/forgetting.py
    batch_count                  the best size of a transaction
    shares_round_trips           concurrent reads take one round trip, so a node begins them together: committer.py
    count_parked, count_letters  count letters without reading them: tools/monitoring/workers/waiting_mail.py
    mail_kinds                   lists the kinds that have letters: tools/monitoring/workers/surveys.py
    kinds                        lists the kinds that have or had a state: tools/commands/workers/limits.py
    has_last_commit              an empty check detects a restore: last_commit.py
    show_commits                 a node without peers sees the commits of others without a check: staleness.py
    unconfirmed_s                after how long an instance may have missed its tombstone: store_requests.py
    is_in_cluster                it is the memory of the nodes, which no other cluster or later release can open
    load_each, check_reachable   a single state may be unreachable
    next_commit, first_due_ms    a node in virtual time need not poll it
    unobserved                   a test sees no requests for the marks of workers/other_clusters.py
"""

from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple, Protocol, runtime_checkable


class Key(NamedTuple):
    """A server: ``kind`` is the name of its class in the store, ``name`` its own."""

    kind: str
    name: str


class Saved(NamedTuple):
    """A server's row. ``revision`` grows with each change. ``state`` is None if nothing is saved."""

    revision: int
    version: int
    state: bytes | None


class Change(NamedTuple):
    """A state to save. ``loaded`` is the revision that the process ``writer`` loaded; ``version`` is its class's.

    No two processes have the same ``writer``, even if they run one after the other.
    """

    key: Key
    writer: str
    loaded: int
    version: int
    state: bytes | None  # None deletes the state
    wake_ms: int | None = None  # Unix time of its next alarm


class RevisionsWentBack(Exception):
    """The store has lost a commit, as when a backup is restored. Nothing of the request was saved.

    ``save`` or ``check`` raises it once. All servers of the node then exit, and restart from what the store has now.
    """


@runtime_checkable
class Store(Protocol):
    """The methods of a store. Each call takes many rows, and may be retried after a lost answer."""

    async def identity(self) -> str:
        """Return a unique identifier of this store. All nodes of a cluster must use the same one.

        It should be random, because the key that encrypts the cursors of indexes is derived from it.
        """
        ...

    async def load(self, keys: list[Key]) -> list[Saved]:
        """Return what is saved of each key."""
        ...

    async def save(self, changes: list[Change]) -> Sequence[bool | None]:
        """Commit the changes together; return which were accepted.

        None is for stores that retry a request by themselves: the change is refused now, but the first request may
        have saved it.
        """
        ...

    async def check(self, changes: list[Change]) -> Sequence[bool | None]:
        """Return which of these changes, which have a state, ``save`` would accept. Writes nothing."""
        ...

    def due(self, kind: str, until_ms: int) -> AsyncIterator[str]:
        """Iterate over the names of servers with an alarm up to ``until_ms``, the earliest first."""
        ...

    def states(self, kind: str, after: str = "") -> AsyncIterator[tuple[str, Saved]]:
        """Iterate over the servers of a kind that have a state, by name, beginning after ``after``."""
        ...

    async def close(self) -> None:
        """Close connections and files."""
        ...
