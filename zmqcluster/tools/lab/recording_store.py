"""Store of a run of the lab: the one of every simulation, which also records what it refuses."""

from collections.abc import Callable
from typing import NamedTuple

from zmqcluster.core import current_scheduler
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change, Key, Saved


class RefusedRequest(NamedTuple):
    """A request of a stale instance of ``worker`` on ``node``: a change, or else a check of its revision."""

    at_ms: float
    node: str
    worker: str
    is_change: bool


class RecordingStore(MemoryStore):
    """``is_used`` says whether the program has started a durable server."""

    def __init__(self, now_ms: Callable[[], float]) -> None:
        super().__init__()
        self._now_ms = now_ms
        self.is_used = False
        self.refused: list[RefusedRequest] = []

    async def load(self, keys: list[Key]) -> list[Saved]:
        self.is_used = self.is_used or any(map(_is_of_program, keys))
        return await super().load(keys)

    async def save(self, changes: list[Change]) -> list[bool]:
        return self._record(changes, await super().save(changes), is_change=True)

    async def check(self, changes: list[Change]) -> list[bool]:
        return self._record(changes, await super().check(changes), is_change=False)

    def _record(self, changes: list[Change], answers: list[bool], *, is_change: bool) -> list[bool]:
        node = current_scheduler().node.partition("@")[0]
        for change, is_accepted in zip(changes, answers, strict=True):
            if not is_accepted and _is_of_program(change.key):
                self.refused.append(RefusedRequest(self._now_ms(), node, "/".join(change.key), is_change))
        return answers


def _is_of_program(key: Key) -> bool:
    return not key.kind.startswith("zc.")
