"""Run of the demo: sends donations to the nodes, kills one of them, and collects the replies.

A donation to which the killed node has not replied is retried on another node. If its worker had processed it
before, the reply is the same receipt: each donation counts once.
"""

import asyncio
import time
from bisect import insort
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from decimal import Decimal

from zmqcluster.demo.finance import Donation
from zmqcluster.demo.nodes import DemoEvent, DemoNode

IN_FLIGHT_MAX = 200  # donations that one node processes at the same time
TICK_S = 0.01
SILENCE_S_MAX = 60.0  # timeout without any event; a busy machine needs half of it to start three nodes
KILL_AT = 1 / 3  # share of the donations after which a node is killed
HURRY_AT = 0.6  # share after which the rest runs at full speed, to measure the throughput
RATE_MIN = 1000.0  # donations/s until then
CALM_S_MAX = 10.0  # maximum time until then: a large file is processed at a higher rate
REPLIES_MAX = 1_000  # replies that a worker stores for idempotency keys


class Starts:
    """The starts of each worker with time and node, in order of time."""

    def __init__(self) -> None:
        self._of: dict[str, list[tuple[float, str]]] = {}

    def __len__(self) -> int:
        return len(self._of)

    def add(self, donor: str, at: float, node: str) -> None:
        insort(self._of.setdefault(donor, []), (at, node))

    def workers_at(self, moment: float) -> Counter[str]:
        """Return the number of workers on each node."""
        past = ([node for at, node in starts if at <= moment] for starts in self._of.values())
        return Counter(nodes[-1] for nodes in past if nodes)

    def failovers(self, dead: str, moment: float) -> dict[str, float | None]:
        """Return the workers of a dead node with the times of their restarts; None: not restarted yet."""
        found: dict[str, float | None] = {}
        for donor, starts in self._of.items():
            past = [node for at, node in starts if at <= moment]
            if past and past[-1] == dead:
                found[donor] = next((at for at, node in starts if at > moment and node != dead), None)
        return found


class UnansweredDonations:
    """The donations without a reply, by donor.

    A retry counts once as long as the worker stores the first reply. A donor therefore gets REPLIES_MAX donations,
    and further ones only when all of these have a reply.
    """

    def __init__(self) -> None:
        self._ids: defaultdict[str, set[str]] = defaultdict(set)
        self._sent: Counter[str] = Counter()  # since the donor had none here

    def accepts(self, donation: Donation) -> bool:
        """Whether the donation may be sent now."""
        return self._sent[donation.donor] < REPLIES_MAX or donation.id in self._ids[donation.donor]

    def add(self, donation: Donation) -> None:
        if donation.id not in self._ids[donation.donor]:
            self._ids[donation.donor].add(donation.id)
            self._sent[donation.donor] += 1

    def remove(self, donation: Donation) -> None:
        self._ids[donation.donor].discard(donation.id)
        if not self._ids[donation.donor]:
            del self._ids[donation.donor], self._sent[donation.donor]


class DemoRun:
    """One run. ``on_progress`` is called after each reply, ``on_note`` with messages for the user.

    ``rate`` is the number of donations per second at first; 0: as many as the nodes can; None: it depends on the file.
    """

    def __init__(
        self,
        nodes: list[DemoNode],
        donations: list[Donation],
        rate: float | None,
        on_progress: Callable[[DemoRun], None],
        on_note: Callable[[str], None],
    ) -> None:
        self.nodes = nodes
        self.rate = max(RATE_MIN, len(donations) * HURRY_AT / CALM_S_MAX) if rate is None else rate
        self.on_progress, self.on_note = on_progress, on_note
        self.total = len(donations)
        self.waiting = deque(donations)
        self.unfinished = UnansweredDonations()
        self.receipts: dict[str, int] = {}  # their numbers, by donation
        self.starts = Starts()
        self.before: Counter[str] = Counter()  # donations by the node of their worker, until the kill
        self.after: Counter[str] = Counter()
        self.ready_count = self.hurried_from = 0
        self.repeated_count = 0  # donations that were retried
        self.totals: dict[str, Decimal] = {}  # that the workers have saved, by currency
        self.funds: dict[tuple[str, str], Decimal] = {}  # that the funds have saved, by region and currency
        self.victim: DemoNode | None = None
        self.started_at = self.killed_at = self.hurried_at = self.processed_at = self.finished_at = 0.0
        self.nodedown_at: dict[str, float] = {}  # time of the nodedown on each surviving node
        self.problems: list[str] = []
        self._heard_at = time.monotonic()

    # --- what the nodes report
    def on_event(self, node: DemoNode, event: DemoEvent) -> None:
        self._heard_at = time.monotonic()
        match event:
            case {"event": "finished"}:
                self._on_finished(node, event)
            case {"event": "started", "donor": donor, "at": at}:
                self.starts.add(donor, at, node.name)
            case {"event": "nodedown", "node": name, "at": at}:
                self._on_nodedown(node, name, at)
            case {"event": "ready"}:
                self.ready_count += 1
            case {"event": "totals", "totals": totals, "funds": funds}:
                for region, fund in funds.items():
                    self.funds |= {(region, currency): Decimal(total) for currency, total in fund.items()}
                self.totals = {currency: Decimal(total) for currency, total in totals.items()}
            case {"event": "failed", "id": donation_id, "donor": donor, "problem": problem}:
                self.problems.append(f"{donation_id} of {donor} failed: {problem}")

    def on_end(self, node: DemoNode) -> None:
        """A node has ended: its unfinished donations go to the other nodes."""
        if self.finished_at:
            return
        self.repeated_count += len(node.pending)
        self.waiting.extendleft(node.pending.values())
        node.pending.clear()
        if node is not self.victim:
            self.problems.append(f"{node.name} exited unexpectedly")

    def _on_nodedown(self, node: DemoNode, name: str, at: float) -> None:
        if self.victim and name == self.victim.name:
            self.nodedown_at.setdefault(node.name, at)
        elif not self.finished_at:
            self.problems.append(f"{node.name} wrongly declared {name} down")

    def _on_finished(self, node: DemoNode, event: DemoEvent) -> None:
        donation = node.pending.pop(event["id"], None)
        if donation is None:
            return
        self.unfinished.remove(donation)
        phase = self.after if self.victim and node is not self.victim else self.before
        phase[event["node"]] += 1
        self.receipts[event["id"]] = event["receipt"]
        self.on_progress(self)

    # --- what the run does
    async def perform(self) -> None:
        """Process all donations, wait for the workers of the dead node to run again, and ask for the totals."""
        try:
            await self._perform()
        finally:
            self.finished_at = time.monotonic()

    async def _perform(self) -> None:
        while self.ready_count < len(self.nodes) and not self.problems:
            await self._pause(TICK_S)
        self.started_at = time.monotonic()
        given = 0
        while not self.problems and not self._is_complete():
            self._kill_if_due()
            self._hurry_if_due()
            given += self._feed(self._due(given))
            await self._pause(0.001 if self.hurried_at else TICK_S)
        self.processed_at = time.monotonic()
        if not self.problems:
            next(node for node in self.nodes if node.alive).ask_for_totals()
        while not self.problems and not self.totals:
            await self._pause(TICK_S)

    async def _pause(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        if time.monotonic() - self._heard_at > SILENCE_S_MAX:
            self.problems.append(f"nothing happened for {SILENCE_S_MAX:.0f} s")

    @property
    def failovers(self) -> dict[str, float | None]:
        """The workers of the killed node with the times of their restarts; None: not restarted yet."""
        return self.starts.failovers(self.victim.name, self.killed_at) if self.victim else {}

    def _is_complete(self) -> bool:
        if len(self.receipts) < self.total or self.victim is None or self.victim.alive:
            return False
        return None not in self.failovers.values() and len(self.nodedown_at) == len(self.nodes) - 1

    def _kill_if_due(self) -> None:
        """Kill the node with the most workers."""
        if self.victim or len(self.receipts) < self.total * KILL_AT:
            return
        workers = self.starts.workers_at(time.monotonic())
        self.victim = max(self.nodes, key=lambda node: workers[node.name])
        self.killed_at = time.monotonic()
        self.victim.kill()
        self.on_note(f"kill -9 {self.victim.pid} ({self.victim.name}) after {len(self.receipts):,} donations")

    def _hurry_if_due(self) -> None:
        if not self.hurried_at and (self.rate <= 0 or len(self.receipts) >= self.total * HURRY_AT):
            self.hurried_at, self.hurried_from = time.monotonic(), len(self.receipts)

    def _due(self, given: int) -> int:
        if self.hurried_at:
            return len(self.waiting)
        return min(len(self.waiting), int((time.monotonic() - self.started_at) * self.rate) - given)

    def _feed(self, due: int) -> int:
        """Send up to ``due`` donations, to the least busy nodes first; return their number."""
        targets = [node for node in self.nodes if node.alive and node is not self.victim]
        given = 0
        for target in sorted(targets, key=lambda node: len(node.pending)):
            share = min(-(-due // len(targets)), due - given, IN_FLIGHT_MAX - len(target.pending))
            donations = self._take(share)
            if donations:
                target.give(donations)
                given += len(donations)
        return given

    def _take(self, count: int) -> list[Donation]:
        """Take up to ``count`` donations, in the order of the file."""
        taken: list[Donation] = []
        while len(taken) < count and self.waiting and self.unfinished.accepts(self.waiting[0]):
            taken.append(self.waiting.popleft())
            self.unfinished.add(taken[-1])
        return taken
