"""Event trace of a simulation run; two runs of the same seed have equal traces.

    (1204.5, "a", "node_down c")  (1204.5, "a", "started w17")  (1900.0, "*", "heal") ...    milliseconds, node, event

Invariant: times are virtual, and events contain no id, address or hash that differs between runs, so a seed has the
same ``digest`` on each machine and with each PYTHONHASHSEED. If not, code has iterated a set or read a real clock.
"""

import hashlib
from collections.abc import Callable
from typing import NamedTuple

WHOLE_NETWORK = "*"  # in place of a node


class TraceEntry(NamedTuple):
    """One event; the time is in virtual milliseconds."""

    at_ms: float
    node: str
    event: str

    def __str__(self) -> str:
        return f"{self.at_ms:>10.3f} ms  {self.node:<12} {self.event}"


class Trace:
    """The events of one simulation, in the order in which they happened. It is available as ``simulation.trace``.

    Attributes:
        entries: The events, each with its virtual time ``at_ms``, its ``node``, and its text ``event``.
    """

    def __init__(self, now_ms: Callable[[], float]) -> None:
        self._now_ms = now_ms
        self.entries: list[TraceEntry] = []

    def add(self, node: str, event: str) -> None:
        """Record an event at the current virtual time.

        Args:
            node: The short name of the node on which the event happened.
            event: The text of the event.
        """
        self.entries.append(TraceEntry(self._now_ms(), node, event))

    def of(self, node: str) -> list[TraceEntry]:
        """Return the events of one node.

        Args:
            node: The short name of the node.
        """
        return [entry for entry in self.entries if entry.node == node]

    def digest(self) -> str:
        """Return a hash of all events in the trace. Two runs with the same seed have the same hash."""
        return hashlib.sha256("\n".join(map(str, self.entries)).encode()).hexdigest()[:16]

    def tail(self, count: int = 40) -> str:
        """Return the most recent events as text, one on each line, for the message of a failing test.

        Args:
            count: The number of events. Defaults to 40.
        """
        return "\n".join(map(str, self.entries[-count:]))
