"""Gate before the requests of a node: each runs from its beginning to its answer in one epoch with a quorum.

    request ──> a quorum? ── yes ──> step ──> step ──> Respond(value)
                 ^   └── no: wait ──> timeout or minority ───────> Respond(ConnectionError)
                 └──── the epoch or the quorum has ended before a step

No answer therefore depends on nodes that were lost in the meantime. A request must be safe to retry.
"""

from collections.abc import Callable
from typing import Any

from zmqcluster.network.protocol.effects import Effect, Respond
from zmqcluster.stores.copies.protocol.copy_quorum import CopyQuorum

Step = Callable[..., list[Effect]]


class QuorumGate:
    """The requests that wait for a quorum, each for at most ``wait_ms``. ``now_ms`` is the time of the event."""

    def __init__(self, quorum: CopyQuorum, wait_ms: int) -> None:
        self.quorum = quorum
        self.now_ms = 0
        self._wait_ms = wait_ms
        self._waiting: list[tuple[int, Any, Step]] = []  # until when, the ref, the first step

    def advance(self, now_ms: int) -> int:
        """Note the time of an event, and return how long ago the last one was."""
        elapsed_ms = now_ms - self.now_ms
        self.now_ms = now_ms
        return elapsed_ms

    def run(self, ref: Any, begin: Step, until_ms: int | None = None) -> list[Effect]:
        """Call ``begin(attempt)`` when there is a quorum, and again for each attempt that is interrupted."""
        problem = self.quorum.problem
        if problem is None:
            return begin(RequestAttempt(self, ref, begin))
        until_ms = self.now_ms + self._wait_ms if until_ms is None else until_ms
        if problem.is_lasting or until_ms <= self.now_ms:
            return [Respond(ref, ConnectionError(problem.text))]
        self._waiting.append((until_ms, ref, begin))
        return []

    def release(self) -> list[Effect]:
        """Begin or fail the requests that need not wait any longer."""
        waiting, self._waiting = self._waiting, []
        return [effect for until_ms, ref, begin in waiting for effect in self.run(ref, begin, until_ms)]


class RequestAttempt:
    """One attempt at a request."""

    __slots__ = ("_begin", "_epoch", "_gate", "_ref")

    def __init__(self, gate: QuorumGate, ref: Any, begin: Step) -> None:
        self._gate = gate
        self._ref = ref
        self._begin = begin
        self._epoch = gate.quorum.epoch

    def step(self, step: Step, *arguments: Any) -> list[Effect]:
        """Continue with ``step(*arguments)``, unless the request must be retried."""
        quorum = self._gate.quorum
        if quorum.epoch == self._epoch and quorum.problem is None:
            return step(*arguments)
        return self._gate.run(self._ref, self._begin)

    def reply(self, value: Any) -> list[Effect]:
        """End the request, unless it must be retried. An exception is raised by the driver."""
        return self.step(lambda: [Respond(self._ref, value)])
