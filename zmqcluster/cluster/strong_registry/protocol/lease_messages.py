"""Messages between the nodes that claim strong names, and the voters that grant them.

    node ── LeaseStart, LeaseRenewal ─────────────────────────> voter    one lease per node, whatever it holds
         <─ LeaseRenewed, LeaseUnknown ────────────────────────
         ── NameRequest, GrantConfirmation, NameRelease ──────>          for each claim
         <─ NameGranted, NameRefused, GrantWanted, GrantConfirmed, NameReleased
         ── HolderQuery ──> <── HolderAnswer                             a linearizable lookup

The messages to one node in one turn travel as one ``LeaseBatch``. The connection delivers batches in sequence. A loss
ends the session, and the next one begins with ``LeaseStart``. The frequent messages are NamedTuples, which take half
the time to construct.
"""

from dataclasses import dataclass
from typing import Any, NamedTuple

from zmqcluster.core import message
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import Key, decode_key, encode_key, key_bytes

REQUESTS_MAX = 200  # requests per LeaseStart; a voter handles this many in a few milliseconds

BATCH_MAX = 25  # messages per batch; the receiver handles them within a millisecond while the sender continues

ClaimId = tuple[int, str, int]  # wall clock in ms, node, count; the least claim is the oldest

LOCK = b"\xc1"  # begins the name of a lock; no encoded value begins with this byte


@message(tag="strong.batch")
class LeaseBatch(NamedTuple):
    """Messages from one node to another one, in their order."""

    messages: tuple[Any, ...]


@message(tag="strong.voters")
@dataclass(frozen=True, slots=True)
class VoterList:
    """The voters by the configuration of the sending node. Every node tells every other one."""

    voters: tuple[str, ...]


@message(tag="strong.request")
class NameRequest(NamedTuple):
    """Grant ``name`` to ``claim``.

    ``attempt`` counts the requests of this claim to this voter: an answer to an earlier one says nothing. ``token`` is
    0 until a majority has granted the name.
    """

    name: Key
    claim: ClaimId
    pid: Pid
    attempt: int
    token: int


@message(tag="strong.start")
@dataclass(frozen=True, slots=True)
class LeaseStart:
    """All that the node claims, in ``parts`` of at most ``REQUESTS_MAX``: the voter frees its other grants to the node.

    ``owner`` changes with a restart. The voter must honour its grants for ``hold_ms`` after it last heard the node.
    """

    sent_ms: int
    owner: Pid
    requests: tuple[NameRequest, ...]
    part: int = 0
    parts: int = 1
    hold_ms: int = 0


@message(tag="strong.renewal")
@dataclass(frozen=True, slots=True)
class LeaseRenewal:
    """The node is alive, and so are the holders of its names."""

    sent_ms: int


@message(tag="strong.renewed")
@dataclass(frozen=True, slots=True)
class LeaseRenewed:
    """The answer to the renewal sent at ``sent_ms``. ``was_known``: whether what was granted before still holds."""

    sent_ms: int
    was_known: bool


@message(tag="strong.token")
class LastToken(NamedTuple):
    """The greatest token that the sender knows: with each renewal, and with its answer."""

    token: int


@message(tag="strong.unknown")
@dataclass(frozen=True, slots=True)
class LeaseUnknown:
    """The voter knows no lease of the node, which is to start one."""


@message(tag="strong.granted")
class NameGranted(NamedTuple):
    """The voter grants the name to ``claim``."""

    claim: ClaimId
    attempt: int
    token: int


@message(tag="strong.refused")
class NameRefused(NamedTuple):
    """The voter has granted the name to ``holder``. ``token`` is 0 until a majority has."""

    claim: ClaimId
    holder: ClaimId
    pid: Pid
    token: int


@message(tag="strong.wanted")
@dataclass(frozen=True, slots=True)
class GrantWanted:
    """An older claim, or the holder itself, waits for this grant: give it back, unless a majority granted the name."""

    claim: ClaimId
    attempt: int


@message(tag="strong.confirmation")
class GrantConfirmation(NamedTuple):
    """A majority has granted the name to ``claim``, whose fencing token is ``token``."""

    claim: ClaimId
    token: int


@message(tag="strong.confirmed")
class GrantConfirmed(NamedTuple):
    """The voter knows the token, and will give greater ones."""

    claim: ClaimId


@message(tag="strong.release")
class NameRelease(NamedTuple):
    """The claim is over: its process has ended, or gives the name back."""

    claim: ClaimId


@message(tag="strong.released")
class NameReleased(NamedTuple):
    """The voter has granted the name to the next claim, if there is one."""

    claim: ClaimId


@message(tag="strong.query")
class HolderQuery(NamedTuple):
    """Who has ``name``? ``turn`` counts the times that ``query`` was asked."""

    query: int
    turn: int
    name: Key


@message(tag="strong.answer")
class HolderAnswer(NamedTuple):
    """``holder`` has the name; None: nobody. ``token`` is 0 until a majority has granted it."""

    query: int
    turn: int
    holder: ClaimId | None
    pid: Pid | None
    token: int


@dataclass(frozen=True, slots=True)
class RequestRefused:
    """Etcd, where it votes, refuses the claim or the query ``request`` permanently. This is a local message."""

    request: ClaimId | int
    problem: str


@dataclass(frozen=True, slots=True)
class VoterIdentity:
    """Etcd, where it votes, has reported its cluster id. This is a local message."""

    text: str


# --- names of locks
#
# Locks are a separate namespace. A lock is held like a name, but no node publishes it, and no lookup finds it.


def lock_name(key: Any) -> Key:
    """Return the name of the lock ``key``. Raises EncodeError."""
    encode_key(key)  # its error names the key
    return LOCK + key_bytes(key)


def is_lock(name: Key) -> bool:
    return isinstance(name, bytes) and name.startswith(LOCK)


def user_key(name: Key) -> Any:
    """Return the key that the user gave for a name or a lock."""
    return decode_key(name.removeprefix(LOCK) if isinstance(name, bytes) else name)
