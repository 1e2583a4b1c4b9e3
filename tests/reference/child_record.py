"""Reference of the record of a supervised child, and of its spec. See cluster/supervisor/protocol/records.pyx."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from tests.reference.encoder import encode
from tests.reference.hash_ring import hash64
from zmqcluster.cluster.supervisor.protocol.records import (
    FAILED,
    FIRST_GENERATION,
    OWN_VERSION,
    SINCE_BITS,
    SINCE_MAX,
    STARTING,
    WAITING,
)
from zmqcluster.native.ids import Pid


@dataclass(frozen=True, slots=True)
class ReplicatedChildSpec:
    server: str
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] | None = None
    name: Any = None
    restart: str = "permanent"
    shutdown_ms: int = 5_000
    max_restarts: int = 3
    max_restarts_ms: int = 5_000

    def __post_init__(self) -> None:
        if not all(type(each) is int for each in (self.shutdown_ms, self.max_restarts, self.max_restarts_ms)):
            raise TypeError("a number is expected")
        encode(self.start_arguments())

    def start_arguments(self) -> tuple[str, tuple[Any, ...], dict[str, Any] | None, Any]:
        return self.server, self.args, self.kwargs, self.name

    def __replace__(self, **changes: Any) -> ReplicatedChildSpec:
        return replace(self, **changes)


@dataclass(frozen=True, slots=True)
class ChildRecord:
    id: str
    created_ms: int
    ended: int
    generation: int
    owner: Pid
    version: int
    state: str
    pid: Pid | None
    spec: ReplicatedChildSpec | None

    @classmethod
    def first(
        cls, child_id: str, spec: ReplicatedChildSpec, owner: Pid, before: ChildRecord | None, now_ms: int
    ) -> ChildRecord:
        ended = 0 if before is None else max(before.ended, before.created_ms)
        return cls(child_id, max(now_ms, ended + 1), ended, FIRST_GENERATION, owner, 0, STARTING, None, spec)

    @property
    def has_ended(self) -> bool:
        return self.created_ms <= self.ended

    @property
    def is_active(self) -> bool:
        return self.created_ms > self.ended and self.state != FAILED

    @property
    def since(self) -> int:
        return self.generation & SINCE_MAX

    @property
    def failures(self) -> int:
        return self.version if self.version < OWN_VERSION else 0

    @property
    def rank(self) -> int:
        return self.created_ms << SINCE_BITS | self.since

    def checksum(self) -> int:
        return hash64(encode((self.id, self.created_ms, self.ended, self.generation, self.owner, self.version)))

    def next_version(self, state: str, pid: Pid | None) -> ChildRecord:
        version = max(self.version, OWN_VERSION) + 1
        return ChildRecord(
            self.id, self.created_ms, self.ended, self.generation, self.owner, version, state, pid, self.spec
        )

    def taken_over(self, owner: Pid, state: str = STARTING, pid: Pid | None = None) -> ChildRecord:
        since = min((self.generation >> SINCE_BITS) + 1 + FIRST_GENERATION, SINCE_MAX)
        return self._next_generation(owner, since, state, pid)

    def given_to(self, owner: Pid, failures: int) -> ChildRecord:
        state = WAITING if self.state == WAITING else STARTING
        return replace(self.taken_over(owner, state), version=min(failures, OWN_VERSION - 1))

    def taken_back(self, mine: ChildRecord) -> ChildRecord:
        return self._next_generation(mine.owner, mine.since, mine.state, mine.pid)

    def _next_generation(self, owner: Pid, since: int, state: str, pid: Pid | None) -> ChildRecord:
        generation = (self.generation >> SINCE_BITS) + 1 << SINCE_BITS | since
        return ChildRecord(self.id, self.created_ms, self.ended, generation, owner, OWN_VERSION, state, pid, self.spec)

    def as_ended(self, state: str, owner: Pid, now_ms: int) -> ChildRecord:
        until = max(now_ms, self.created_ms)
        return replace(self, ended=until, owner=owner, version=self.version + 1, state=state, pid=None, spec=None)

    def with_end(self, ended: int) -> ChildRecord:
        return replace(self, ended=ended)

    def __replace__(self, **changes: Any) -> ChildRecord:
        return replace(self, **changes)
