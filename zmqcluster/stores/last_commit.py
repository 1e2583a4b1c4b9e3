"""Detection of a database that has gone back in time, as after ``pg_restore``.

A restored row may still name a running server as its writer, so the store would accept that server's next change, which
undoes the restore. One row is enough to notice it: every backup from before a node's last commit has a lower revision
of the rows in that commit, or lacks them.

A row is also gone when its tombstone has expired. So that it sees the tombstone before that, the state writer checks an
empty list of changes every few seconds while it has nothing else to check.
"""

from zmqcluster.stores.sql_rows import FORGET_STEP
from zmqcluster.stores.store import Change, Key, RevisionsWentBack

STARTS_KIND = "zc.starts"  # of the marks of durable/server/lost_starts.py


class LastCommit:
    """One row of the last commit of a store object. ``key`` is None until there is one."""

    def __init__(self) -> None:
        self.key: Key | None = None
        self.revision = 0

    def key_for(self, changes: list[Change]) -> Key | None:
        """Return the row to verify before these changes; none for deletions, whose callers cannot handle the error."""
        if not changes or any(change.state is not None for change in changes):
            return self.key
        if any(change.key == self.key for change in changes):
            self.key = None
        return None

    def note(self, key: Key, revision: int) -> None:
        """Record that a commit gave this row this revision."""
        if key.kind != STARTS_KIND:  # a mark is deleted soon, which would leave no row to verify
            self.key, self.revision = key, revision

    def verify(self, revision: int) -> None:
        """Compare with the revision that the row has now, 0 if it is gone. Raises RevisionsWentBack, once."""
        key = self.key
        if key is None:
            return
        if revision >= self.revision + FORGET_STEP:
            self.key = None  # it was deleted, and its tombstone will be removed
        elif revision < self.revision:
            self.key = None
            found = f"has revision {revision}" if revision else "is gone"
            raise RevisionsWentBack(f"{key.kind} {key.name!r} was saved with revision {self.revision}, and {found}")
