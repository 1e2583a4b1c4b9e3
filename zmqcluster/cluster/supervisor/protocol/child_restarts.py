"""Restarts of the children of one node: after an unrequested exit, and after a failed start.

the process ended            start it again, or it is finished, or has failed: see ``restart_policy``
it does not start here       give it to the next node; after the last one, wait and retry
its name is taken            retry after a delay, for a limited time
"""

from typing import Any, Protocol

from zmqcluster.cluster.supervisor.protocol.child_record import FAILED, FINISHED, STARTING, WAITING
from zmqcluster.cluster.supervisor.protocol.child_runs import ChildRun, RunPhase, conflict_ms, replies, spec_of
from zmqcluster.cluster.supervisor.protocol.host_selection import HostSelection
from zmqcluster.cluster.supervisor.protocol.hosted_children import HostedChildren
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import (
    ChildFailed,
    FirstStartFailed,
    RestartLimitReached,
)
from zmqcluster.exits import NameConflict
from zmqcluster.network.protocol.effects import Effect, Emit
from zmqcluster.network.protocol.restart_policy import (
    IGNORED,
    PAUSE_MS_MAX,
    counts_towards_limit,
    pause_ms,
    restarts,
    with_restart,
)

CONFLICT_RETRY_MS = 200  # after a partition heals, a duplicate with the child's name stops within this time
CONFLICT_MS_MAX = 5_000  # a name that is taken for longer belongs to another process: the child has failed
FIRST_CONFLICT_MS_MAX = 1_000  # the same for a first start, for which a caller waits
PROBLEM_CHARS_MAX = 300  # length of the exit reason that all nodes keep for a failed child


class RestartBackoff(Protocol):
    """Pauses between the restarts of one child, see ``otp.backoff``."""

    def after_s(self, last_s: float | None) -> float: ...
    def is_over(self, lived_s: float) -> bool: ...


class ChildRestarts:
    """Decides what follows for each child whose process has ended by itself, or did not start.

    Attributes:
        count: restarts on this node.
        problems: by child, why it has failed or waits, as far as this node knows.
        new_problems: those of this node since the last flush.
    """

    def __init__(
        self, hosted: HostedChildren, selection: HostSelection, backoff: RestartBackoff | None, revives: bool
    ) -> None:
        self.count = 0
        self.problems: dict[str, str] = {}
        self.new_problems: dict[str, str] = {}
        self._hosted = hosted
        self._runs = hosted.runs
        self._me = hosted.me.node
        self._selection = selection
        self._backoff = backoff
        self._revives = revives

    def take_new_problems(self) -> dict[str, str]:
        """Return the problems of this node since the last call."""
        problems, self.new_problems = self.new_problems, {}
        return problems

    def retry_first(self, run: ChildRun, reason: Any, now_ms: int) -> bool:
        """Schedule a retry of a failed first start, and return whether it did: only for a recent name conflict.

        After a heal the same child may hold its name on another node, and its record arrives later.
        """
        if not isinstance(reason, NameConflict) or conflict_ms(run, now_ms) >= FIRST_CONFLICT_MS_MAX:
            return False
        self._runs.wait(run, now_ms + CONFLICT_RETRY_MS)
        return True

    def restart(self, run: ChildRun, reason: Any, now_ms: int) -> list[Effect]:
        """Handle an unrequested exit, or a failed start."""
        spec = spec_of(run.record)
        if isinstance(reason, NameConflict):
            return self._retry_name(run, reason, now_ms)
        if reason == IGNORED if run.phase is RunPhase.STARTING else not restarts(spec.restart, reason):
            self._hosted.end_life(run.record, FINISHED, now_ms)
            self._runs.drop(run)
            return replies(run, FirstStartFailed(reason))
        if run.phase is RunPhase.STARTING:
            return self._start_elsewhere(run, reason, now_ms)
        if counts_towards_limit(reason, spec.max_restarts):
            run.restarted_ms = with_restart(run.restarted_ms, now_ms, spec.max_restarts_ms)
        if len(run.restarted_ms) > spec.max_restarts:
            return self._fail(run, reason, now_ms)
        self.count += 1
        self._hosted.write_state(run, STARTING, None, now_ms)
        if self._backoff is None:
            return [self._hosted.start(run)]
        lived_s = (now_ms - run.started_ms) / 1000
        run.pause_s = self._backoff.after_s(None if self._backoff.is_over(lived_s) else run.pause_s)
        self._runs.wait(run, now_ms + round(run.pause_s * 1000))
        return []

    def _start_elsewhere(self, run: ChildRun, reason: Any, now_ms: int) -> list[Effect]:
        """The child does not start here: give it to the next node, or wait if all have tried."""
        spec, hosts = spec_of(run.record), self._hosts_of(run)
        run.failures += 1
        if run.failures < len(hosts):
            return self._hosted.give(run, _after(self._me, hosts), now_ms)
        pauses = run.failures - len(hosts) + 1
        has_given_up = pauses + len(run.restarted_ms) > spec.max_restarts
        effects: list[Effect] = []
        if has_given_up:
            effects = replies(run, RestartLimitReached(spec.max_restarts, spec.max_restarts_ms))
            run.refs = ()
            if run.record.state != WAITING:
                effects.append(self._failed(run, reason, is_repeated=True))
        self._hosted.write_state(run, WAITING if has_given_up else STARTING, None, now_ms)
        self._runs.wait(run, now_ms + pause_ms(pauses, spec.max_restarts, spec.max_restarts_ms))
        return effects

    def _retry_name(self, run: ChildRun, reason: NameConflict, now_ms: int) -> list[Effect]:
        """Start again after a pause: after a heal the registry may notice two runs of a child before the table does."""
        if conflict_ms(run, now_ms) > CONFLICT_MS_MAX:
            return self._fail(run, reason, now_ms)
        self._hosted.write_state(run, STARTING, None, now_ms)
        self._runs.wait(run, now_ms + CONFLICT_RETRY_MS)
        return []

    def _fail(self, run: ChildRun, reason: Any, now_ms: int) -> list[Effect]:
        if self._revives:
            self._hosted.end_life(run.record, FINISHED, now_ms)
        else:
            self._hosted.write_state(run, FAILED, None, now_ms)
        self._runs.drop(run)
        spec = spec_of(run.record)
        reply = RestartLimitReached(spec.max_restarts, spec.max_restarts_ms)
        return [self._failed(run, reason, is_repeated=False), *replies(run, reply)]

    def _failed(self, run: ChildRun, reason: Any, *, is_repeated: bool) -> Emit:
        self.problems[run.record.id] = self.new_problems[run.record.id] = f"{reason!r:.{PROBLEM_CHARS_MAX}}"
        return Emit(ChildFailed(run.record.id, reason, is_repeated))

    # --- time and members

    def on_tick(self, now_ms: int) -> list[Effect]:
        """Start the runs whose pause is over."""
        due = [run for run in self._runs.waiting.values() if run.retry_at_ms <= now_ms]
        return [effect for run in due for effect in self._retry(run, now_ms)]

    def on_joined(self, node: str, now_ms: int) -> list[Effect]:
        """Let a node that has joined or returned try the children that do not start elsewhere."""
        failing = [run for run in self._runs.waiting.values() if run.failures and node in self._hosts_of(run)]
        return [effect for run in failing for effect in self._hosted.give(run, node, now_ms)]

    def deadlines_ms(self) -> list[int]:
        """Return when the waiting runs start."""
        return [run.retry_at_ms for run in self._runs.waiting.values()]

    def _retry(self, run: ChildRun, now_ms: int) -> list[Effect]:
        """Start a child whose pause is over: here, or on the next node if all have failed to."""
        if not run.failures:
            return [self._hosted.start(run)]
        hosts = self._hosts_of(run)
        if not hosts:
            return self.wait_for_host(run, now_ms)
        node = _after(self._me, hosts)
        return [self._hosted.start(run)] if node == self._me else self._hosted.give(run, node, now_ms)

    def wait_for_host(self, run: ChildRun, now_ms: int) -> list[Effect]:
        """Keep a child that no member can run, until one joins that can."""
        run.failures = max(run.failures, 1)
        self._runs.wait(run, now_ms + PAUSE_MS_MAX)
        return []

    def _hosts_of(self, run: ChildRun) -> list[str]:
        return self._selection.order(run.record.id, run.record.spec)


def _after(node: str, hosts: list[str]) -> str:
    """Return the host that follows ``node``; after the last the first. Each tries once before any retries."""
    return hosts[(hosts.index(node) + 1) % len(hosts)] if node in hosts else hosts[0]
