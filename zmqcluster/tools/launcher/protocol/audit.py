"""The audit of a run: what its programs have lost, although they may all exit with 0. A protocol core.

A program reports most losses itself. Four follow only from the reports of several programs of a job:

    late          an earlier stage has published a topic before the program subscribed to it, or while it was starting
    early         an earlier stage has published a topic after the program, or its whole queue group, had left
    unconnected   an earlier stage has published a topic, but neither the subscription nor its queue group got anything
    killed        the program has not failed, but one of its Buses has vanished: behind a ``|``, or in a web worker
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from math import inf
from urllib.parse import unquote

from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.support.up_channel import ChannelEvent, LossCause

LATE_ADVICE = "let the publisher wait, with wait=True or bus.subscribers"
EARLY_ADVICE = "let up stop them, or take a sample with latest=True"
CONNECT_ADVICE = "a node needs --local or topologies=[zc.Local()], and all need the same cluster and cookie"
DESCRIPTIONS: dict[str, str] = {
    LossCause.ABANDONED: "have abandoned messages",
    LossCause.GAP: "have had a gap in a subscription",
    LossCause.REJECTED: "have rejected a value that does not fit its type",
    LossCause.RAISED: "have had an exception in a handler or a loop",
    LossCause.DEAD_LETTER: "have left a dead letter",
    LossCause.CRASHED: "have ended with an exception",
    LossCause.KILLED: "have lost a process with an open subscription",
    LossCause.LATE: f"have subscribed too late ({LATE_ADVICE})",
    LossCause.EARLY: f"have ended while a stage above them was still publishing to them ({EARLY_ADVICE})",
    LossCause.UNCONNECTED: f"have received nothing of a topic that was published to them ({CONNECT_ADVICE})",
}


class LossAudit:
    """``stages`` has the names of the programs of each stage, from the first. Those of ``until`` end the job."""

    def __init__(self, stages: Sequence[Sequence[str]], until: Collection[str] = ()) -> None:
        self._until = until
        self._stage_of = {name: number for number, stage in enumerate(stages) for name in stage}
        self._losses: defaultdict[str, set[str]] = defaultdict(set)  # the names of the programs, by cause
        self._topics: dict[str, int] = {}  # that were published, each with the earliest stage that has done so
        self._patterns: set[str] = set()  # that were subscribed to
        self._joined: set[str] = set()  # the keys of the subscriptions that a queue group has
        self._starved: set[tuple[str, str]] = set()  # the programs and keys of subscriptions
        self._fed: set[tuple[str, str]] = set()  # the receivers that have had a message
        self._subscriptions: set[tuple[str, str]] = set()  # the same of all
        self._left_s: defaultdict[str, dict[str, float]] = defaultdict(dict)  # by program and Bus; inf if it has stayed
        self._last_published_s: dict[tuple[str, int], float] = {}  # by topic and stage
        self._importers: set[str] = set()
        self._skipped: set[str] = set()  # the programs without which the job has started
        self._ready: set[str] = set()
        self._open: set[tuple[str, str]] = set()  # the programs and keys of the Buses that have subscribed
        self._finished: set[str] = set()
        self._failed: set[str] = set()
        self._silent: set[str] = set()

    def on_report(self, name: str, event: str, key: str) -> None:
        if name not in self._stage_of:
            return
        match event:
            case ChannelEvent.LOST if key in DESCRIPTIONS:
                self._losses[key].add(name)
            case ChannelEvent.IMPORTED:
                self._importers.add(name)
            case ChannelEvent.READY:
                self._ready.add(name)
            case ChannelEvent.READING:
                self._open.add((name, key))
                self._left_s[name][key] = inf
            case ChannelEvent.LEFT:
                bus, _, time_s = key.partition(",")
                self._left_s[name][bus] = float(time_s)
            case ChannelEvent.LAST_PUBLISHED:
                topic, _, time_s = key.partition(",")
                source = (unquote(topic), self._stage_of[name])
                self._last_published_s[source] = max(float(time_s), self._last_published_s.get(source, -inf))
            case ChannelEvent.DRAINED | ChannelEvent.CLOSED:
                self._open.discard((name, key))
            case ChannelEvent.PUBLISHED:
                topic = unquote(key)
                self._topics[topic] = min(self._stage_of[name], self._topics.get(topic, self._stage_of[name]))
            case ChannelEvent.SUBSCRIBING:
                self._on_subscribing(name, key)
            case ChannelEvent.RECEIVED:
                self._fed.add(_receiver(name, key))
            case ChannelEvent.STARVED:
                self._starved.add((name, key))

    def on_skipped(self, name: str) -> None:
        """The job starts its next stage, although this program is not ready."""
        self._skipped.add(name)

    def on_finished(self, name: str) -> None:
        """The program has exited with 0, without having been stopped."""
        self._finished.add(name)

    def on_failed(self, name: str) -> None:
        """The program has failed, which fails the job. If its next run subscribes late, the failure is the cause."""
        self._failed.add(name)

    def on_silent(self, name: str) -> None:
        """A Bus of the program has not answered in its drain. If the Bus was only frozen, it still closes."""
        self._silent.add(name)

    def problems(self) -> list[str]:
        """Return a line for each cause of a loss, when all programs have ended."""
        self._losses[LossCause.KILLED] |= {name for name, _ in self._open} & (self._finished | self._silent)
        for name in (self._skipped & self._importers) - self._ready - self._finished:
            if any(not any(matches(each, topic) for each in self._patterns) for topic in self._topics_before(name)):
                self._losses[LossCause.LATE].add(name)
        for name, key in self._starved:
            is_expected = _receiver(name, key) not in self._fed and self._was_published_before(name, key)
            if is_expected and name not in self._failed | self._losses[LossCause.LATE] | self._losses[LossCause.GAP]:
                self._losses[LossCause.UNCONNECTED].add(name)
        self._losses[LossCause.EARLY].update(self._early_leavers())
        return [
            f"these programs {description}: {', '.join(sorted(names))}"
            for cause, description in DESCRIPTIONS.items()
            if (names := self._losses[cause])
        ]

    def _on_subscribing(self, name: str, key: str) -> None:
        pattern, queue = map(unquote, key.partition(",")[::2])
        is_exempt = key in self._joined or name in self._failed
        if not is_exempt and self._was_published_before(name, key):
            self._losses[LossCause.LATE].add(name)
        self._patterns.add(pattern)
        self._subscriptions.add((name, key))
        if queue:
            self._joined.add(key)

    def _early_leavers(self) -> Iterator[str]:
        left_s: dict[tuple[str, str], float] = {}  # of the last program of each receiver
        for name, key in self._subscriptions:
            is_exempt = name in self._until or name in self._failed
            own_s = inf if is_exempt else max(self._left_s[name].values(), default=inf)
            left_s[_receiver(name, key)] = max(own_s, left_s.get(_receiver(name, key), -inf))
        for name, key in self._subscriptions:
            pattern, end_s = unquote(key.partition(",")[0]), left_s[_receiver(name, key)]
            for (topic, stage), last_s in self._last_published_s.items() if end_s < inf else ():
                if last_s > end_s and stage < self._stage_of[name] and matches(pattern, topic):
                    yield name

    def _was_published_before(self, name: str, key: str) -> bool:
        """Return whether an earlier stage has published to the subscription with this key."""
        pattern = unquote(key.partition(",")[0])
        return any(matches(pattern, topic) for topic in self._topics_before(name))

    def _topics_before(self, name: str) -> list[str]:
        return [topic for topic, stage in self._topics.items() if stage < self._stage_of[name]]


def _receiver(name: str, key: str) -> tuple[str, str]:
    """Identify the subscription of a program, or its queue group, of which one consumer may get all messages."""
    queue = key.partition(",")[2]
    return ("", queue) if queue else (name, key)
