"""Store in memory that is slow, unreachable, or loses its answers."""

from __future__ import annotations

import asyncio

import zmqcluster as zc
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change, Key


class SlowStore(MemoryStore):
    """Unreachable until ``away_until_s``; commits, and loses the next ``lost_answers_count`` answers."""

    def __init__(self) -> None:
        super().__init__(delay_s=0.01)
        self.lost_answers_count = 0
        self.away_until_s = 0.0

    async def save(self, changes: list[Change]) -> list[bool]:
        if asyncio.get_running_loop().time() < self.away_until_s:
            raise ConnectionError("away")
        accepted = await super().save(changes)
        if self.lost_answers_count:
            self.lost_answers_count -= 1
            raise ConnectionError("no answer")
        return accepted


def saved_fields(store: MemoryStore, kind: str, name: str) -> dict[str, object]:
    """Return the fields of a server as they are in the store."""
    state = store.rows[Key(kind, name)][1].state
    assert state is not None
    return {field: value for field, value in zc.decode(state).items() if "." not in field}
