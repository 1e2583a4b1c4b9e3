"""Notes: rows of the store through which nodes share facts about a kind, even if they never connect.

They go through the state writer, as states do, because a node sends its store one request at a time.
"""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

from zmqcluster.core import CommitTracker, decode, encode
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.stores.store import Key, Saved

__all__ = ["CLUSTERS_NOTE", "read_note", "write_note"]

# The kind of the rows. The name of a row is the kind of the servers that it is about.
CLUSTERS_NOTE = "zc.clusters"  # see cluster/workers/other_clusters.py

FIELDS = SimpleNamespace(version=1)


async def read_note(key: Key) -> tuple[int, dict[str, Any] | None]:
    """Return the revision of a note, and its content if it exists."""
    loaded: asyncio.Future[Saved] = asyncio.get_running_loop().create_future()
    current_writer().load(key, loaded)
    revision, _, state = await loaded
    content: Any = None if state is None else decode(state)
    return revision, content


def write_note(key: Key, revision: int, content: dict[str, Any]) -> None:
    """Save a note with the next transaction, unless another process has changed it since ``revision``."""
    writer = current_writer()
    note = Note(FIELDS, key, writer)
    note.start_from(revision, encode(content))
    writer.save(note)


class Note(CommitTracker):
    """A note that waits for its transaction."""

    __slots__ = ()

    def on_answer(self, answer: bool | Exception | None, *, is_unsure: bool = False) -> None:
        """Do nothing: the next read shows a refusal, and the state writer has logged an error."""
