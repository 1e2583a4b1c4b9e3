"""The traffic that one node reports. Counts are totals, and sizes are those of the encoded values."""

from zmqcluster.core import message
from zmqcluster.support.frozen import frozen

# Why a healthy node gives no report.
NO_INSPECTOR = "it runs no inspector; start it with zc.run"
HAS_LEFT = "it has just ended, or lost its connection"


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
