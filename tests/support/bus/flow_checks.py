"""The promises of back-pressure, as checks of what publishers and readers have seen through the public API.

Each check begins its error with the words on the left:

    repeated       no reader gets a message twice, and a queue group gives it to one consumer
    out of order   a subscription gets the messages of a caller in their order
    lost           a handler or a loop misses nothing and is told of no gap, however long its calls take
    not refused    nobody gets a message whose call has raised ``Overloaded``
    silent loss    the gaps of a forgotten subscription account for what it has missed
    still losing   once that subscription has a loop, it misses nothing more
    unfinished     the block of a publisher with ``wait=True`` ends only when a queue group has finished its messages
    long wait      no call waits much longer than its readers pause, or than a subscription may be forgotten
    memory         what is published and has yet to be read stays within the bound of docs/reference/bus-limits.md
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from math import inf


@dataclass(eq=False)
class Sent:
    """One call of ``publish``. ``serial`` is its place among all calls of the run."""

    serial: int
    program: str
    caller: str
    topic: str
    size_bytes: int
    began_s: float
    done_s: float = inf
    is_refused: bool = False  # its call has raised ``Overloaded``


@dataclass(eq=False)
class Reading:
    """What one subscription has got, or all consumers of one queue group together."""

    name: str
    topic: str
    queue: str | None = None
    may_lose_until_s: float = -inf  # it is forgotten, and gets a loop only then
    got: list[tuple[float, Sent]] = field(default_factory=list)
    gaps: list[tuple[str, int]] = field(default_factory=list)  # the cause and the count

    def matches(self, topic: str) -> bool:
        return topic == self.topic or (self.topic.endswith("*") and topic.startswith(self.topic[:-1]))


def check_reading(reading: Reading, sent: Sequence[Sent]) -> None:
    counts = Counter(message for _, message in reading.got)
    assert max(counts.values(), default=1) == 1, f"repeated: {reading.name} got {counts.most_common(1)}"
    if reading.queue is None:
        last: dict[str, int] = {}
        for _, message in reading.got:
            assert last.get(message.caller, -1) < message.serial, f"out of order: {reading.name} got {message}"
            last[message.caller] = message.serial
    assert not any(each.is_refused for each in counts), f"not refused: {reading.name}"
    owed = [each for each in sent if each.done_s < inf and not each.is_refused and reading.matches(each.topic)]
    missing = [each for each in owed if each not in counts]
    problem = f"{reading.name} lacks {len(missing)}, from {missing[:1]}, and has the gaps {reading.gaps[:5]}"
    if reading.may_lose_until_s == -inf:
        assert not missing and not reading.gaps, f"lost: {problem}"
    told = [count for _, count in reading.gaps]
    assert sum(told) == len(missing) or (0 in told and sum(told) < len(missing)), f"silent loss: {problem}"
    assert all(each.began_s <= reading.may_lose_until_s for each in missing), f"still losing: {problem}"


def check_finished(sent: Sequence[Sent], finished: Container[Sent]) -> None:
    left = [each for each in sent if each not in finished]
    assert not left, f"unfinished: {len(left)} at the end of their publisher's block, from {left[0]}"


def check_waits(sent: Sequence[Sent], wait_s_max: float) -> None:
    longest = max(sent, key=lambda each: each.done_s - each.began_s)
    assert longest.done_s - longest.began_s <= wait_s_max, f"long wait: {longest}"


def check_memory(reading: Reading, bytes_max: int) -> None:
    """A message that was read has been in some buffer since its call returned."""
    changes = []
    for read_s, message in reading.got:
        if message.done_s < read_s:
            changes += [(message.done_s, message.size_bytes), (read_s, -message.size_bytes)]
    peak_bytes = max(accumulate(change for _, change in sorted(changes)), default=0)
    assert peak_bytes <= bytes_max, f"memory: {peak_bytes:,} bytes have waited for {reading.name}, above {bytes_max:,}"
