"""View: all that the page shows at one moment, as plain data."""

from dataclasses import dataclass, field
from typing import Any, Literal

from zmqcluster.network.discovery.end_notes import KEPT_MS
from zmqcluster.tools.monitoring.recent_events import Level
from zmqcluster.tools.web.edge import Edge

GONE_MS = KEPT_MS  # for how long something that was lost is shown
NAMES_MAX = 4  # a longer list of names is abbreviated
SAMPLES_MAX = 120  # of a trend, one for each poll
UNTYPED = "services and untyped servers"  # in place of a method, for the calls that a node counts as handle_call


@dataclass(frozen=True, slots=True)
class Sentence:
    """A line of the summary: ``what`` is bold, and ``more`` continues it. A ``command`` is offered to copy.

    ``kind`` is that of its finding in ``topics``: see watch.py.
    """

    level: Level
    what: str
    more: str
    link: str = ""
    command: str = ""
    kind: Literal["cluster", "went_down", "unreachable", "partition"] = "cluster"


@dataclass(frozen=True, slots=True)
class NodeRow:
    """A node. ``name`` is short where that is unique.

    Attributes:
        workers, processes: the last reported counts; None if it is down, or has never responded.
        seen_by: how many of the ``others`` that run are connected to it.
        workers_then, states_then: in the last two minutes, a value for each poll.
        gone_s: how long it has been down; None if it is running.
        gone_why: the cause that other nodes reported, as a sentence.
        ahead_s: how far its clock is ahead of the dashboard's; 0 if they agree.
        age_s: the age of its counts; 0 if it has answered the last poll.
        has_bus: whether it is known to have a Bus or a PubSub.
    """

    name: str
    full_name: str
    state: str
    workers: int | None
    processes: int | None
    seen_by: int
    others: int
    workers_then: list[int]
    states_then: list[str]
    gone_s: float | None
    gone_why: str = ""
    ahead_s: float = 0.0
    age_s: float = 0.0
    has_bus: bool = False


@dataclass(frozen=True, slots=True)
class QueueRow:
    """A process with a long message queue, and how much it grows in a second."""

    process: str
    node: str
    queued: int
    queued_then: list[int]
    growth: float


@dataclass(frozen=True, slots=True)
class CallRow:
    """The calls of a method in the last minute.

    ``timeouts`` includes the calls that were refused as Overloaded, which is a CallTimeout. ``p50`` and ``p99`` are
    upper bounds of the latency, such as ``0.2 ms``; empty if no call was timed. ``failed`` counts the calls that
    raised or were refused, and those whose server crashed or could not be reached.
    """

    method: str
    count: int
    rate: float
    timeouts: int
    p50: str
    p99: str
    failed: int = 0


@dataclass(frozen=True, slots=True)
class StoreRow:
    """The store as one node sees it. ``backlog`` counts the servers that wait; see monitoring/workers/answers.py."""

    node: str
    store: str
    trouble: str
    backlog: int
    changes_per_s: float
    median_s: float | None
    slowest_s: float | None


@dataclass(frozen=True, slots=True)
class KindRow:
    """The ``Workers`` of one kind on the nodes that answer. A number of shards is 0 for workers without shards.

    Attributes:
        scope, server: the scope of their supervisor, and the name of their class.
        in_use: the numbers of shards that are in force: several during a switch.
        configured: by node, the number with which it was started. For a silent node, as its peers report it.
        shards, awake: by node, those that run there.
        max_awake: the settings of the nodes that have one.
        evicted_per_s: how many workers ``max_awake`` has put to sleep, in the last ten seconds.
    """

    kind: str
    scope: str
    server: str
    in_use: list[int]
    configured: dict[str, int]
    shards: dict[str, int]
    awake: dict[str, int]
    max_awake: list[int]
    evicted_per_s: float


@dataclass(frozen=True, slots=True)
class WorkRow:
    """The open work of a kind by status: see monitoring/workers/surveys.py.

    With a ``problem`` the counts are missing or old. A row without a kind says that the kinds themselves are unknown.
    """

    kind: str
    counts: dict[str, int]
    tries: int  # of a step that is being retried
    problem: str
    limit: dict[str, Any] | None = None  # if the kind is that of one: see monitoring/workers/answers.py
    lower_bounds: list[str] = field(default_factory=list)  # the statuses of which there may be more
    is_hosted: bool = True  # by any member
    killers: dict[str, dict[str, Any]] = field(default_factory=dict)  # by status: the job that was lost most often


@dataclass(slots=True)
class EventRow:
    """An event that the nodes ``by`` reported; ``times`` counts its repetitions."""

    clock_ms: int
    kind: str
    level: Level
    about: str
    text: str
    detail: str
    by: list[str]
    times: int = 1


@dataclass(slots=True)
class FlowRow:
    """A topic or a service in the picture, together with so many ``others`` between the same programs.

    ``senders`` and ``receivers`` have the messages a second, by the full name of the node.
    """

    kind: Literal["topic", "service"]
    scope: str
    name: str
    per_s: float
    bytes_per_s: float
    senders: dict[str, float]
    receivers: dict[str, float]
    troubled: tuple[str, ...] = ()  # the nodes that its problems name
    others: int = 0
    running: int = 0  # the calls of a service that have begun and not ended

    def add(self, other: FlowRow) -> None:
        self.running += other.running
        self.others += 1
        self.per_s += other.per_s
        self.bytes_per_s += other.bytes_per_s
        for node, per_s in other.senders.items():
            self.senders[node] += per_s
        for node, per_s in other.receivers.items():
            self.receivers[node] += per_s


@dataclass(frozen=True, slots=True)
class TopicTrend:
    """One of the busiest topics, with its rate at each poll."""

    scope: str
    name: str
    per_s: float
    bytes_per_s: float
    per_s_then: list[float]


@dataclass(frozen=True, slots=True)
class ServiceLine:
    """A service in its table. ``mean`` and ``p99`` are durations as text, and empty if they are unknown."""

    scope: str
    name: str
    mean: str
    p99: str
    running: int | None
    backlog: int
    failed: int
    timeouts: int
    is_hung: bool


@dataclass(frozen=True, slots=True)
class SubscriptionLine:
    """A subscription that has had gaps. ``unknown_count`` of them have an unknown size, and the last had ``cause``."""

    scope: str
    name: str
    node: str
    lost: int
    gaps_count: int
    unknown_count: int
    age_s: float
    cause: str


@dataclass(frozen=True, slots=True)
class StoredQueueLine:
    """A stored queue in its table, with its counts as text. ``programs`` is the number of those with a member.

    ``counted_ms`` is the time of the counts if no program counts the queue any more, and otherwise None.
    """

    scope: str
    name: str
    programs: int
    waiting: str
    delayed: str
    running: str
    failed: str
    oldest: str
    counted_ms: int | None = None


@dataclass(frozen=True, slots=True)
class BusView:
    """The traffic of Buses and PubSubs.

    Attributes:
        is_partial: a node has reported only its busiest topics.
        clock_ms: when the nodes were asked. On a large bus, that does not happen at each poll.
        explains_failures: one of the ``problems`` says why requests fail.
        queue_problems: those of the ``problems`` that are about stored queues, and so outlast all programs.
        gaps: the first of the ``gaps_count`` subscriptions that have had any.
        notes: the findings that a healthy program can also cause, except those that belong in the headline.
    """

    flows: list[FlowRow] = field(default_factory=list)
    flows_left_out: int = 0
    topics: list[TopicTrend] = field(default_factory=list)
    topics_count: int = 0
    services: list[ServiceLine] = field(default_factory=list)
    services_count: int = 0
    gaps: list[SubscriptionLine] = field(default_factory=list)
    gaps_count: int = 0
    stored_queues: list[StoredQueueLine] = field(default_factory=list)
    stored_queues_count: int = 0
    is_partial: bool = False
    clock_ms: int = 0
    explains_failures: bool = False
    queue_problems: list[Sentence] = field(default_factory=list)
    problems: list[Sentence] = field(default_factory=list)
    notes: list[Sentence] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class View:
    """All that the page shows. ``sentences`` begin with the worst, ``events`` with the newest."""

    clock_ms: int
    sentences: list[Sentence]
    nodes: list[NodeRow]
    edges: list[Edge]
    queues: list[QueueRow]
    calls: list[CallRow]
    events: list[EventRow]
    cluster: str = ""
    stores: list[StoreRow] = field(default_factory=list)
    kinds: list[KindRow] = field(default_factory=list)
    work: list[WorkRow] = field(default_factory=list)
    clients: list[NodeRow] = field(default_factory=list)
    bus: BusView = field(default_factory=BusView)
    has_workers: bool = False
    names: dict[str, str] = field(default_factory=dict)  # the short name of each node
