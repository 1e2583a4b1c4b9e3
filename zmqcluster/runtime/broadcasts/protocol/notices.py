"""Notices about broadcasts. Each is the head of a BROADCAST envelope that has no payload.

The head of a broadcast itself is the tuple (name of the scope, key, skipped pid or None).
"""

from typing import NamedTuple

from zmqcluster.core import message
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.support.frozen import frozen


class Filter(NamedTuple):
    """A topic or a pattern that a node wants."""

    text: str
    is_pattern: bool = False
    is_latest: bool = False  # only the latest broadcast of each topic is wanted

    @property
    def plain(self) -> PlainFilter:
        return self.text, self.is_pattern, self.is_latest


PlainFilter = tuple[str, bool, bool]  # in a notice, a Filter is a plain tuple
ALL_TOPICS = Filter(">", is_pattern=True)

# The states of the member of a queue.
JOINED = "joined"
LEAVING = "leaving"
LEFT = "left"

# The states of a window. While it is joining, its subscription would miss a message.
JOINING = "joining"
OPEN = "open"
CLOSED = "closed"

# The further states of a backlog that makes its publishers wait. While it is unread, it holds nobody.
FULL = "full"
OVERFULL = "overfull"  # the end of a publisher waits for it, and so do calls even if its queue has room elsewhere
UNREAD = "unread"

# The states of a handover. After a subscription was dropped, no instance continues it.
HELD = "held"
WANTED = "wanted"
ENDED = "ended"
DROPPED = "dropped"
RELAYED = "relayed"  # ENDED, from a node that has only heard of it

# The extents of an interest: see interest.py.
NOTHING = "nothing"
LISTED = "listed"
EVERYTHING = "everything"

FIRST_USE = 2**62  # the ``uptime_ms`` of a Total that only names its scope: no node has run that long
ATTENDEES_MAX = 1_000_000  # the subscriptions of one program that an Attendance counts


@message(tag="broadcast.listening")
@frozen
class Listening:
    """The sender has a receiver for broadcasts. Repeated while they arrive. A hidden node asks for them with it."""


@message(tag="broadcast.dropped")
@frozen
class Dropped:
    """The sender has dropped ``count`` broadcasts at this place. The ``key`` None stands for any in the scope."""

    scope: str
    key: Key | None
    count: int


@message(tag="broadcast.total")
@frozen
class Total:
    """The sender publishes in ``scope``. The receiver has missed broadcasts, unless it has counted as many.

    It is sent at the start of each session, and at the first use of a scope. A node that has run for less than
    ``uptime_ms`` reports no gap.
    """

    scope: str
    count: int
    uptime_ms: int


@message(tag="broadcast.greeting")
@frozen
class Greeting:
    """The first envelope of a session. The sender has run for ``uptime_ms``.

    Attributes:
        scopes: it wants everything of these, and nothing else. None stands for all scopes.
        clients: those that are connected to it. They are about to dial the receiver.
        is_listening: it is hidden, and has subscribers already.
    """

    uptime_ms: int
    scopes: tuple[str, ...] | None
    clients: tuple[str, ...]
    is_listening: bool


@message(tag="broadcast.client_ended")
@frozen
class ClientEnded:
    """One of the ``clients`` of the sender's Greeting has ended."""

    node: str


@message(tag="broadcast.departed")
@frozen
class Departed:
    """A third node that published in ``scopes`` is gone. Unless that ``is_final``, it may only be cut off."""

    node: str
    incarnation: int
    scopes: tuple[str, ...]
    started_ago_ms: int
    ended_ago_ms: int
    is_final: bool


@message(tag="broadcast.interest")
@frozen
class Interest:
    """What the sender wants of ``scope`` from now on. The receiver answers with ``Confirmed``."""

    scope: str
    extent: str
    added: tuple[PlainFilter, ...]
    removed: tuple[PlainFilter, ...]


@message(tag="broadcast.confirmed")
@frozen
class Confirmed:
    """An Interest is in effect.

    ``skipped`` has the added filters for which a broadcast may not have been sent, each with how many milliseconds ago
    the last one was. None stands for the whole scope.
    """

    scope: str
    skipped: tuple[tuple[PlainFilter | None, int], ...]


@message(tag="broadcast.discarding")
@frozen
class Discarding:
    """The sender has discarded many broadcasts, and has no subscriber at all, so publishers need not wait for it."""


@message(tag="broadcast.mark")
@frozen
class Mark:
    """Asks for ``MarkReached``. With ``behind_queues``, that follows all broadcasts that wait at the receiver."""

    number: int
    behind_queues: bool


@message(tag="broadcast.mark_reached")
@frozen
class MarkReached:
    """One of the ``parts_count`` answers to a Mark: each queue of a publisher carries one."""

    number: int
    parts_count: int


@message(tag="broadcast.member")
@frozen
class QueueMember:
    """A subscription of the sender is a member of ``queue``. ``age_ms`` is given if it is older than the session."""

    scope: str
    subscription: int
    queue: str
    topic: str
    is_pattern: bool
    state: str
    age_ms: int | None


@message(tag="broadcast.handled")
@frozen
class Handled:
    """A member of a queue has finished ``count`` more of the broadcasts that the receiver has assigned to it."""

    subscription: int
    count: int


@message(tag="broadcast.given_back")
@frozen
class GivenBack:
    """A member that leaves has not read these protected ``messages``, each a topic and a payload.

    If it ``can_finish``, it takes them back for want of another member.
    """

    scope: str
    subscription: int
    queue: str
    messages: tuple[tuple[str, bytes], ...]
    can_finish: bool


@message(tag="broadcast.retaining")
@frozen
class Retaining:
    """The sender has retained values in ``scope``."""

    scope: str


@message(tag="broadcast.retained_wanted")
@frozen
class RetainedWanted:
    """Asks for the retained values of a topic or pattern, addressed to one subscription."""

    scope: str
    subscription: int
    topic: str
    is_pattern: bool


@message(tag="broadcast.earlier_values_wanted")
@frozen
class EarlierValuesWanted:
    """Also asks for the values that were retained as of the publisher's message ``number``, and are now replaced."""

    scope: str
    subscription: int
    topic: str
    is_pattern: bool
    number: int


ValuesWanted = RetainedWanted | EarlierValuesWanted


@message(tag="broadcast.inquiry")
@frozen
class Inquiry:
    """While it ``is_open``, asks for the Attendance of ``topic``: at once, and after each change."""

    scope: str
    topic: str | None
    is_open: bool


@message(tag="broadcast.attendance")
@frozen
class Attendance:
    """The sender's programs, each with its number of subscriptions to ``topic``; with None, of Buses in ``scope``."""

    scope: str
    topic: str | None
    programs: tuple[tuple[str, int], ...]


@message(tag="broadcast.windows_wanted")
@frozen
class WindowsWanted:
    """Asks for a WindowState of each subscription in ``scope`` that makes publishers wait: now, and at each change."""

    scope: str


@message(tag="broadcast.window")
@frozen
class WindowState:
    """A subscription holds at most ``count_max`` protected messages of the receiver. The ``filters`` add up."""

    scope: str
    subscription: int
    filters: tuple[PlainFilter, ...]
    count_max: int
    state: str


@message(tag="broadcast.credit_wanted")
@frozen
class CreditWanted:
    """The sender waits for room. This notice follows all that it has sent to the subscription in this session."""

    scope: str
    subscription: int
    sent_count: int
    sent_bytes: int


@message(tag="broadcast.credit")
@frozen
class Credit:
    """A subscription has freed so much of what it was sent in this session. Older messages make that negative."""

    scope: str
    subscription: int
    freed_count: int
    freed_bytes: int


@message(tag="broadcast.stalled")
@frozen
class Stalled:
    """The sender has long waited for room in a subscription. ``nodes`` are the sender and those that wait for it."""

    scope: str
    subscription: int
    nodes: tuple[str, ...]


@message(tag="broadcast.deadlock_probe")
@frozen
class DeadlockProbe:
    """Asks whether ``subscription`` is deadlocked, for a reader of ``blocked``, which waits for it in ``publish``.

    Attributes:
        search: see ``Search`` in wait_cycles.py.
        is_plain: the reader waits for an allowance, and not for a window.
        nodes: empty in the question. The answer *yes* is the same notice with the nodes that are deadlocked.
    """

    search: tuple[int, str, int, int]
    blocked: int
    subscription: int
    is_plain: bool
    nodes: tuple[str, ...] = ()


@message(tag="broadcast.holding")
@frozen
class Holding:
    """The ordinary subscriptions to these ``filters`` make their publishers wait. It replaces the scope's last one."""

    scope: str
    filters: tuple[PlainFilter, ...]


@message(tag="broadcast.backlog")
@frozen
class BacklogState:
    """A subscription makes its publishers wait while it is full. The ``filters`` add up. ``CLOSED`` forgets it."""

    scope: str
    subscription: int
    filters: tuple[PlainFilter, ...]
    state: str


@message(tag="broadcast.room_wanted")
@frozen
class RoomWanted:
    """The sender waits for a subscription that is full, and has used up its last ``Room``."""

    scope: str
    subscription: int


@message(tag="broadcast.room")
@frozen
class Room:
    """A subscription that is full admits so many messages and bytes.

    Release 0.10 stops waiting for a node that says nothing, so it gets a count of 0 each second. It also stops if
    ``idle_ms`` grows, which is always 0.
    """

    scope: str
    subscription: int
    count: int
    size_bytes: int
    idle_ms: int = 0


@message(tag="broadcast.handover")
@frozen
class ServerHandover:
    """The state of the subscription ``key`` of a server that may move: see runtime/broadcasts/handovers.py.

    Attributes:
        positions: once it has ended, each publisher with the number after which the next instance continues.
        age_ms: the time since the first instance has subscribed.
    """

    key: str
    state: str
    positions: tuple[tuple[str, int], ...] | None = None
    age_ms: int = 0
    has_gap: bool = False


Notice = (
    Listening | Dropped | Total | Greeting | ClientEnded | Departed | Interest | Confirmed | Discarding
    | Mark | MarkReached | QueueMember | Handled | Retaining | RetainedWanted | Inquiry | Attendance
    | WindowsWanted | WindowState | CreditWanted | Credit | Holding | BacklogState | RoomWanted | Room
    | GivenBack | Stalled | DeadlockProbe | ServerHandover | EarlierValuesWanted
)


def is_well_formed(notice: object) -> bool:
    """Return whether what a peer has sent is a notice, with fields of the right types."""
    match notice:
        case Listening() | ClientEnded(str()) | Total(str(), int(), int()):
            return True
        case Dropped(str(), str() | bytes() | None, count):
            return _is_count(count)
        case EarlierValuesWanted(str(), int(), str(), bool(), int()):
            return True
        case Discarding() | Mark(int(), bool()) | Retaining(str()) | RetainedWanted(str(), int(), str(), bool()):
            return True
        case MarkReached(int(), count) | Handled(int(), count):
            return _is_count(count)
        case QueueMember(str(), int(), str(), str(), bool(), str(state), age_ms):
            return state in (JOINED, LEAVING, LEFT) and (age_ms is None or _is_count(age_ms))
        case Greeting(uptime_ms, tuple() | None as scopes, tuple(clients), bool()):
            return _is_count(uptime_ms) and _are_texts(scopes or ()) and _are_texts(clients)
        case Departed(str(), int(), tuple(scopes), started_ms, ended_ms, bool()):
            return _are_texts(scopes) and _is_count(started_ms) and _is_count(ended_ms)
        case Interest(str(), str(extent), tuple(added), tuple(removed)):
            return extent in (NOTHING, LISTED, EVERYTHING) and all(map(_is_filter, added + removed))
        case Confirmed(str(), tuple(skipped)):
            return all(map(_is_skip, skipped))
        case Inquiry(str(), str() | None, bool()):
            return True
        case Attendance(str(), str() | None, tuple(programs)):
            return all(map(_is_attendee, programs))
        case WindowsWanted(str()) | RoomWanted(str(), int()):
            return True
        case GivenBack(str(), int(), str(), tuple(messages), bool()):
            return all(type(each) is tuple and tuple(map(type, each)) == (str, bytes) for each in messages)
        case Stalled(str(), int(), tuple(nodes)):
            return _are_texts(nodes)
        case DeadlockProbe(tuple(search), int(), int(), bool(), tuple(nodes)):
            return tuple(map(type, search)) == (int, str, int, int) and _are_texts(nodes)
        case ServerHandover(str(), str(state), tuple() | None as positions, age_ms, bool()):
            is_known = state in (HELD, WANTED, ENDED, DROPPED, RELAYED)
            return is_known and _is_count(age_ms) and all(map(_is_position, positions or ()))
        case Holding(str(), tuple(filters)):
            return all(map(_is_filter, filters))
        case BacklogState(str(), int(), tuple(filters), str(state)):
            return state in (OPEN, FULL, OVERFULL, UNREAD, CLOSED) and all(map(_is_filter, filters))
        case WindowState(str(), int(), tuple(filters), count_max, str(state)):
            return state in (JOINING, OPEN, CLOSED) and _is_count(count_max) and all(map(_is_filter, filters))
        case CreditWanted(str(), int(), count, size_bytes):
            return _is_count(count) and _is_count(size_bytes)
        case Room(str(), int(), count, size_bytes, idle_ms):
            return all(map(_is_count, (count, size_bytes, idle_ms)))
        case Credit(str(), int(), int(count), int(size_bytes)):
            return _is_count(abs(count)) and _is_count(abs(size_bytes))
    return False


def _is_count(value: object) -> bool:
    return type(value) is int and 0 <= value < 2**53


def _are_texts(values: tuple[object, ...]) -> bool:
    return all(type(each) is str for each in values)


def _is_filter(value: object) -> bool:
    return type(value) is tuple and tuple(map(type, value)) == (str, bool, bool)


def _is_position(value: object) -> bool:
    return type(value) is tuple and tuple(map(type, value)) == (str, int) and 0 <= value[1] < 2**64


def _is_attendee(value: object) -> bool:
    return type(value) is tuple and tuple(map(type, value)) == (str, int) and 0 < value[1] <= ATTENDEES_MAX


def _is_skip(value: object) -> bool:
    if type(value) is not tuple or len(value) != 2:
        return False
    wanted, ago_ms = value
    return (wanted is None or _is_filter(wanted)) and _is_count(ago_ms)
