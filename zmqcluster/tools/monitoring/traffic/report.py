"""The traffic that one node reports: totals, and beside them *details*. Sizes are those of the encoded values."""

from zmqcluster.core import message
from zmqcluster.support.frozen import frozen

# Why a healthy node gives no report.
NO_INSPECTOR = "it runs no inspector; start it with zc.run"
HAS_LEFT = "it has just ended, or lost its connection"

NO_SUBSCRIPTION = -1  # the number for a handler that is stopping, and for the function of ``watch_programs``


# --- totals


@message(tag="traffic.count")
@frozen
class Count:
    """The messages of one topic or service. The first was counted ``age_s`` ago, and the last ``idle_s`` ago.

    ``node`` is the publisher of a topic, or the server of a service. It is empty where a request found no server.
    """

    name: str
    node: str
    count: int
    size_bytes: int
    age_s: float
    idle_s: float


@message(tag="traffic.rejection")
@frozen
class Rejection:
    """The latest message that did not have the type of its subscription."""

    topic: str
    publisher: str
    problem: str
    age_s: float


@message(tag="traffic.subscribed")
@frozen
class Subscribed:
    """One subscription of a Bus, or all processes that subscribe to one topic or pattern of a PubSub.

    Attributes:
        number: tells the subscriptions of a node's Buses apart; 0 for processes.
        received: None for processes.
        backlog: the unread messages; for processes, the longest mailbox.
        dropped: for lack of room; for processes, only while they lag.
        missed: those that are known to be lost on their way.
        rejected: those of a wrong type.
    """

    topic: str
    is_pattern: bool
    backlog: int = 0
    backlog_bytes: int = 0
    dropped: int = 0
    number: int = 0
    queue: str | None = None
    latest: bool = False
    received: int | None = None
    missed: int = 0
    rejected: int = 0
    rejection: Rejection | None = None


@message(tag="traffic.served")
@frozen
class Served:
    """One server of a service, with the requests that wait and those that have failed."""

    name: str
    backlog: int
    failed: int


@message(tag="traffic.scope")
@frozen
class ScopeTraffic:
    """One scope on one node. ``retained`` are topics of ``published``. ``is_partial``: a list was too long."""

    scope: str
    published: tuple[Count, ...] = ()
    received: tuple[Count, ...] = ()
    requested: tuple[Count, ...] = ()
    subscribed: tuple[Subscribed, ...] = ()
    served: tuple[Served, ...] = ()
    retained: tuple[str, ...] = ()
    is_partial: bool = False


@message(tag="traffic.link")
@frozen
class LinkState:
    """The broadcasts to one visible peer. While some wait, ``topics`` has the scopes and topics that it wants."""

    node: str
    backlog_bytes: int = 0
    dropped: int = 0
    topics: tuple[tuple[str, str], ...] = ()


@message(tag="traffic.node")
@frozen
class NodeTraffic:
    """One node or client. ``clock_s`` is its monotonic clock. ``is_partial``: it has further scopes."""

    node: str
    incarnation: int
    clock_s: float
    scopes: tuple[ScopeTraffic, ...]
    links: tuple[LinkState, ...]
    is_partial: bool = False


# --- details: durations, timeouts, gaps, hangs and silences


@message(tag="traffic.server_details")
@frozen
class ServerDetails:
    """One server of a service.

    Attributes:
        oldest_s: the age of the oldest of the ``running`` requests.
        buckets: the finished requests, by their time from arrival to end; ``REQUEST_DURATIONS_S`` has the limits.
        total_s: the sum of those times.
    """

    name: str
    running: int
    oldest_s: float
    buckets: tuple[int, ...]
    total_s: float


@message(tag="traffic.gaps")
@frozen
class Gaps:
    """The gaps of one subscription that have one cause. The last was ``age_s`` ago, in the messages of ``publisher``.

    Attributes:
        unknown_count: those whose size is unknown.
        lost: the messages that are known to be lost in the others.
    """

    cause: str
    count: int
    unknown_count: int
    lost: int
    publisher: str | None
    age_s: float


@message(tag="traffic.subscription_details")
@frozen
class SubscriptionDetails:
    """The subscription of a Bus with this ``number``.

    Attributes:
        further_filters: its topics after the first, each with whether it is a pattern.
        gaps: the latest first.
        unread_s: for how long messages have arrived, and none was taken.
        failed: the messages for which the function of ``bus.on`` has raised; None without such a function.
    """

    number: int
    further_filters: tuple[tuple[str, bool], ...] = ()
    gaps: tuple[Gaps, ...] = ()
    unread_s: float | None = None
    failed: int | None = None


@message(tag="traffic.hang")
@frozen
class Hang:
    """The oldest call that hangs in one server, or in the handler of the subscription with the number ``subscription``.

    Attributes:
        name: the service, the subscription's first topic, or "watch_programs".
        evidence: see hangs.py.
        longest_s: of the calls that have ended; None if none has.
        waiting: the requests or messages behind it.
        line: where it is in the user's code, if that can be found.
    """

    name: str
    subscription: int | None
    age_s: float
    evidence: str
    longest_s: float | None
    waiting: int
    line: str | None


@message(tag="traffic.silence")
@frozen
class Silence:
    """A topic that this node had published steadily, ``per_s`` times a second, until ``idle_s`` ago."""

    name: str
    per_s: float
    idle_s: float


@message(tag="traffic.scope_details")
@frozen
class ScopeDetails:
    """One scope on one node. ``timeouts`` are those of its own requests."""

    scope: str
    servers: tuple[ServerDetails, ...] = ()
    timeouts: tuple[Count, ...] = ()
    subscriptions: tuple[SubscriptionDetails, ...] = ()
    hangs: tuple[Hang, ...] = ()
    silences: tuple[Silence, ...] = ()


Details = dict[str, ScopeDetails]  # of one node, by scope
