"""The details of a traffic report: durations, timeouts, gaps, hangs and silences. report.py has its totals."""

from zmqcluster.core import message
from zmqcluster.support.frozen import frozen
from zmqcluster.tools.monitoring.traffic.report import Count

NO_SUBSCRIPTION = -1  # the number for a handler that is stopping, and for the function of ``watch_programs``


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
