"""The audit of a run: what its programs have lost, although they may all exit with 0. A protocol core.

A program reports most losses itself. Three follow only from the reports of several programs of a job:

    late          an earlier stage has published a topic before the program subscribed to it, or while it was starting
    unconnected   an earlier stage has published a topic, but neither the subscription nor its queue group got anything
    killed        the program has not failed, but one of its Buses has vanished: behind a ``|``, or in a web worker
"""

from collections import defaultdict
from collections.abc import Sequence
from urllib.parse import unquote

from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.support.up_channel import ChannelEvent, LossCause

LATE_ADVICE = "let the publisher wait, with wait=True or bus.subscribers"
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
    LossCause.UNCONNECTED: f"have received nothing of a topic that was published to them ({CONNECT_ADVICE})",
}


class LossAudit:
    """``stages`` has the names of the programs of each stage, from the first."""

    def __init__(self, stages: Sequence[Sequence[str]]) -> None:
        self._stage_of = {name: number for number, stage in enumerate(stages) for name in stage}
        self._losses: defaultdict[str, set[str]] = defaultdict(set)  # the names of the programs, by cause
        self._topics: dict[str, int] = {}  # that were published, each with the earliest stage that has done so
        self._patterns: set[str] = set()  # that were subscribed to
        self._joined: set[str] = set()  # the keys of the subscriptions that a queue group has
        self._starved: set[tuple[str, str]] = set()  # the programs and keys of subscriptions
        self._fed: set[tuple[str, str]] = set()  # the receivers that have had a message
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
        if queue:
            self._joined.add(key)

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
