"""Messages between the nodes that hold copies. Each request gets a ``CopyResponse`` with its number.

    SaveRows   {changes}                 -> [accepted, ...]         to the first holder, which decides
    PutRows    {rows}                    -> True                    to the other holder, which takes what is later
    CheckRows  {who has written last?}   -> [accepted, ...]         as SaveRows, and writes nothing
    OfferRows  {what the sender holds}   -> [position, ...]         of those that the receiver lacks
    FindRows   {keys}                    -> (count, rows)           rows of the first ``count`` keys
    ListRows   {kind, after}             -> (rows, is_last)         the next ones by name
    FindAlarms {kind, until_ms, after}   -> [(time, name), ...]

A holder tells the others when its copies are where they belong (``Settled``), when it is about to stop (``Leaving``)
and when it holds nothing more (``HolderLeft``). Nodes tell each other whom they reach
(``MemberView``).
"""

from dataclasses import dataclass
from typing import Any, NamedTuple

from zmqcluster.core import message
from zmqcluster.stores.copies.protocol.rows import Change, Key, Row


class HolderLoss(NamedTuple):
    """The holders that have stayed, those that were lost together, and whether the copies were spread over hosts."""

    stayed: list[str]
    gone: list[str]
    is_spread: bool = False


@message(tag="copies.request")
@dataclass(frozen=True, slots=True)
class CopyRequest:
    """``content`` is one of the requests below."""

    number: int
    content: Any


@message(tag="copies.answer")
@dataclass(frozen=True, slots=True)
class CopyResponse:
    """The answer to the request ``number`` of the receiver."""

    number: int
    value: Any


@message(tag="copies.save")
@dataclass(frozen=True, slots=True)
class SaveRows:
    """Save changes of servers. ``holders`` is the digest of the holders that the sender sees, as in ``Settled``."""

    changes: list[Change]
    holders: int


@message(tag="copies.put")
@dataclass(frozen=True, slots=True)
class PutRows:
    """Hold copies of these rows. ``holders`` as in ``SaveRows``."""

    rows: list[Row]
    holders: int


@message(tag="copies.check")
@dataclass(frozen=True, slots=True)
class CheckRows:
    """Would these changes be accepted? ``claims`` has kind, name, writer and the loaded revision of each."""

    claims: list[tuple[str, str, str, int]]


@message(tag="copies.offer")
@dataclass(frozen=True, slots=True)
class OfferRows:
    """The sender holds these rows; ``versions`` has kind, name, revision and writer of each."""

    versions: list[tuple[str, str, int, str]]


@message(tag="copies.find")
@dataclass(frozen=True, slots=True)
class FindRows:
    """Which of these keys have rows?"""

    keys: list[Key]


@message(tag="copies.list")
@dataclass(frozen=True, slots=True)
class ListRows:
    """Which rows of this kind come next after the name ``after``?"""

    kind: str
    after: str


@message(tag="copies.alarms")
@dataclass(frozen=True, slots=True)
class FindAlarms:
    """Which servers of this kind have an alarm up to ``until_ms``? ``after`` is the cursor: a time and a name."""

    kind: str
    until_ms: int
    after: tuple[int, str]


@message(tag="copies.settled")
@dataclass(frozen=True, slots=True)
class Settled:
    """All rows of the sender have their copies, if the holders have the digest ``holders``; 0: not any more."""

    holders: int


@message(tag="copies.view")
@dataclass(frozen=True, slots=True)
class MemberView:
    """What the sender knows of the holders; sent when a session begins, and at each change.

    ``members`` has their incarnations, and ``number`` grows with each change of them. ``present`` are the holders that
    the sender is connected to, and itself. ``has_won``: its changes have the term, see ``CopyQuorum``.
    ``losses`` has the fields of each ``HolderLoss``.
    """

    incarnation: int
    term: int
    number: int
    has_won: bool
    members: dict[str, int]
    present: list[str]
    losses: list[tuple[Any, ...]]


@message(tag="copies.leaving")
@dataclass(frozen=True, slots=True)
class Leaving:
    """The sender hands its copies over, and is no holder any more."""


@message(tag="copies.left")
@dataclass(frozen=True, slots=True)
class HolderLeft:
    """The sender holds no copies, and answers no requests."""
