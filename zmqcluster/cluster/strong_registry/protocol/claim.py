"""Claim of one process to a strong name, and its states."""

from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from zmqcluster.cluster.strong_registry.protocol.lease_messages import ClaimId, NameRefused
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import Key


class ClaimState(Enum):
    REQUESTED = "requested"
    GRANTED = "granted"
    HELD = "held"
    ENDING = "ending"


@dataclass(slots=True, eq=False)
class Claim:
    """The claim of the process ``pid`` to ``name``."""

    name: Key
    pid: Pid
    value: Any
    ref: Any  # of the caller
    ticket: Any  # by which the caller withdraws it
    until_ms: int | None  # None: the caller waits indefinitely
    waits: bool  # until the name is free
    id: ClaimId
    state: ClaimState = ClaimState.REQUESTED
    token: int = 0
    had_majority: bool = False  # in an earlier attempt
    requester: Key | None = None  # of a lock: processes of this node that name the same one share it
    tickets: dict[Pid, list[Any]] = field(default_factory=dict)  # by process that holds it; one for each time
    attempts: dict[str, int] = field(default_factory=dict)  # by voter, like the next three; 1 if missing
    granted: dict[str, int] = field(default_factory=dict)
    confirmed: dict[str, None] = field(default_factory=dict)
    refused: dict[str, NameRefused] = field(default_factory=dict)
    unasked: list[str] = field(default_factory=list)  # voters that know nothing of it yet

    @property
    def is_pending(self) -> bool:
        return self.state in (ClaimState.REQUESTED, ClaimState.GRANTED)
