"""The notices of a replay.

All times in seconds are of the clock of the publisher's history, which is monotonic and counts a sleep of its host. The
subscriber compares them only with each other.
"""

from math import inf, isfinite, isnan
from typing import NamedTuple

from zmqcluster.core import message
from zmqcluster.support.frozen import frozen

# The occasions of ``Positions``.
OPENING = "opening"
CONFIRMATION = "confirmation"
ANSWER = "answer"

FILTERS_MAX = 64  # in one question

# The ``oldest_s`` of a *size query*: a question whose answer counts bytes, for all topics that match the same filters
# together.
SIZE_QUERY = inf

# A topic, a number, the time of ``publish`` in nanoseconds, the time of routing, and one of these:
# - the payload, which is empty if it was not kept;
# - a count: this message of the topic is not sent, nor any earlier one. The empty topic stands for any.
# It is a plain tuple, as on the wire, because a replay makes one for each message.
Item = tuple[str, int, int, float, bytes | int]


class ReplayKind(NamedTuple):
    """A session has at most one replay of each kind at a time."""

    scope: str
    latest: bool


@message(tag="replay.position")
@frozen
class HistoryPosition:
    """The newest message in the history of a scope. The receiver gets the later ones that it wants live.

    Attributes:
        is_replayable: the receiver can have missed nothing in the scope that the history does not account for.
        is_sent: the first broadcasts follow, and they are all that was published in the scope.
    """

    scope: str
    number: int
    routed_s: float
    is_replayable: bool
    is_sent: bool


@message(tag="replay.positions")
@frozen
class Positions:
    """Sent at the start of a session, before the confirmation of a wider interest, and as an answer.

    A ``CONFIRMATION`` without positions only tells the time.

    Attributes:
        sent_number: the wanted messages up to this one have been sent before this notice; 0 if that is not known.
        held_number: see ``Conflation``.
    """

    occasion: str
    now_s: float
    sent_number: int
    held_number: int
    positions: tuple[HistoryPosition, ...]


@message(tag="replay.position_wanted")
@frozen
class PositionWanted:
    scope: str


@message(tag="replay.wanted")
@frozen
class ReplayWanted:
    """Asks for the messages after ``number`` that were not routed before ``since_s``, up to ``until_number``.

    Attributes:
        latest: only the newest of each topic.
        filters: texts, and whether each is a pattern. None stands for the whole interest of the sender.
        oldest_s: earlier messages are only counted.
    """

    scope: str
    latest: bool
    filters: tuple[tuple[str, bool], ...] | None
    number: int
    since_s: float
    oldest_s: float
    until_number: int


@message(tag="replay.replayed")
@frozen
class Replayed:
    """A part of the answer to ReplayWanted, in the order of the numbers."""

    scope: str
    latest: bool
    items: tuple[Item, ...]
    is_last: bool


ReplayNotice = Positions | PositionWanted | ReplayWanted | Replayed


def is_replay_notice(notice: object) -> bool:
    """Return whether what a peer has sent is one of these notices, with fields of the right types."""
    match notice:
        case Positions(str(occasion), float(now_s), sent_number, held_number, tuple(positions)):
            is_known = occasion in (OPENING, CONFIRMATION, ANSWER) and isfinite(now_s)
            return is_known and _are_numbers(sent_number, held_number) and all(map(_is_position, positions))
        case PositionWanted(str()):
            return True
        case ReplayWanted(str(), bool(), filters, number, float(since_s), float(oldest_s), until_number):
            has_times = not isnan(since_s) and not isnan(oldest_s)
            return has_times and _are_numbers(number, until_number) and _are_filters(filters)
        case Replayed(str(), bool(), tuple(items), bool()):
            return all(map(_is_item, items))
    return False


def _are_numbers(first: object, second: object) -> bool:
    return type(first) is int and type(second) is int and 0 <= first < 2**64 and 0 <= second < 2**64


def _is_position(value: object) -> bool:
    match value:
        case HistoryPosition(str(), number, float(), bool(), bool()):
            return _are_numbers(number, 0)
    return False


def _are_filters(value: object) -> bool:
    if type(value) is not tuple:
        return value is None
    return len(value) <= FILTERS_MAX and all(_has_types(each, str, bool) for each in value)


def _is_item(value: object) -> bool:
    """It does not use ``match``, which would take a quarter of the time of a replay."""
    if type(value) is not tuple or len(value) != 5:
        return False
    topic, number, time_ns, routed_s, content = value
    has_content = type(content) is bytes or _are_numbers(content, 0)
    return has_content and type(topic) is str and type(routed_s) is float and _are_numbers(number, time_ns)


def _has_types(value: object, *types: type) -> bool:
    return type(value) is tuple and tuple(map(type, value)) == types
