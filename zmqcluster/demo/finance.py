"""Donations on a cluster: every donor has a worker, which runs on one of the nodes and outlives it with its totals.

    Finance                 the application, on every node
      ├── DONORS            finds the worker of a donor from all nodes, and starts it at its first call
      └── ClusterMonitor    logs the nodes that join and leave, and alerts
    FinanceWithFunds        the same, and FUNDS: a worker for each region

    receipt = await process(donation)             # on any node
    receipt = await process_and_fund(donation)    # it also reaches its region's fund, exactly once

This is the whole production system. Copy it and begin with your own.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from decimal import Decimal

import zmqcluster as zc

TOPOLOGIES = [zc.Local()]  # on several machines: [zc.Static(["finance@10.0.0.5", "finance@10.0.0.6", ...])]
PROCESS_S_MAX = 30.0  # longer than any worker needs to move to another node
FULL_FUND_PAUSE_S = 1.0
FUND_LENGTH_MAX = 500  # the key of an inbox has at most 2,000 bytes
NO_REGION = "general"  # the fund of donations that name no region

log = logging.getLogger("finance")


@zc.message
@dataclass(frozen=True, slots=True)
class Donation:
    id: str
    donor: str
    region: str
    amount: Decimal
    currency: str

    @property
    def fund(self) -> str:
        return self.region[:FUND_LENGTH_MAX] or NO_REGION


class Fund(zc.GenServer, durable="finance.funds"):
    """What one region has received."""

    totals: dict[str, Decimal] = {}  # by currency
    donations_count: int = 0

    @zc.cast
    def receive(self, amount: Decimal, currency: str) -> None:
        self.totals[currency] = self.totals.get(currency, Decimal(0)) + amount
        self.donations_count += 1


FUNDS = zc.Workers(Fund)


class DonationWorker(zc.GenServer, durable="finance.donors"):
    """What one donor has given. It is committed to the store before the reply is sent."""

    totals: dict[str, Decimal] = {}  # by currency
    receipts_count: int = 0

    def init(self) -> None:
        zc.telemetry.emit("finance.worker.started")  # for your metrics

    @zc.call
    def process(self, donation: Donation) -> int:
        """Add the donation, and return the number of its receipt."""
        return self._add(donation)

    @zc.call(raises=zc.InboxFull)
    def process_and_fund(self, donation: Donation) -> int:
        # Committed with the totals, so the fund gets it if and only if it counts here.
        FUNDS[donation.fund].receive.on_commit(donation.amount, donation.currency)
        return self._add(donation)

    def _add(self, donation: Donation) -> int:
        self.totals[donation.currency] = self.totals.get(donation.currency, Decimal(0)) + donation.amount
        self.receipts_count += 1
        return self.receipts_count


# With redistribute, a node that joins takes over its share of the workers.
DONORS = zc.Workers(DonationWorker, supervisor=zc.ClusterSupervisor("finance.donors", redistribute=True))


async def process(donation: Donation) -> int:
    """Let the worker of the donor process the donation. After a failover the call is retried, and counts once."""
    return await DONORS[donation.donor].process.once(donation.id).within(PROCESS_S_MAX)(donation)


async def process_and_fund(donation: Donation) -> int:
    """As ``process``, and the donor passes the donation on to its fund. The nodes run ``FinanceWithFunds``."""
    while True:
        try:
            return await DONORS[donation.donor].process_and_fund.once(donation.id).within(PROCESS_S_MAX)(donation)
        except zc.InboxFull:  # the fund is far behind, so the donors wait for it
            await asyncio.sleep(FULL_FUND_PAUSE_S)


async def all_totals() -> dict[str, Decimal]:
    """Return what all donors have given, by currency."""
    found: defaultdict[str, Decimal] = defaultdict(Decimal)
    async for _, donor in zc.states("finance.donors"):
        for currency, total in donor["totals"].items():
            found[currency] += total
    return found


async def fund_totals() -> dict[str, dict[str, Decimal]]:
    """Return what each region has received so far, by currency. A fund follows its donors by a moment."""
    return {region: fund["totals"] async for region, fund in zc.states("finance.funds")}


class ClusterMonitor(zc.GenServer):
    """Logs the nodes that join and leave, and calls ``alert(node, reason)`` for each that was lost."""

    def init(self, alert: Callable[[str, str], object] = lambda node, reason: None) -> None:
        self.alert = alert
        zc.monitor_nodes()

    def handle_info(self, message: object) -> None:
        match message:
            case zc.NodeUp(node):
                log.info("node joined: %s", node)
            case zc.NodeDown(node, "left"):
                log.info("node left: %s", node)
            case zc.NodeDown(node, reason):
                log.warning("node lost: %s (%s)", node, reason)
                self.alert(node, reason)


class Finance(zc.Application):
    """The application of a node. Its argument, if there is one, is the ``alert`` of the ClusterMonitor."""

    strategy = "rest_for_one"

    def tree(self) -> Sequence[zc.Child]:
        return [DONORS, (ClusterMonitor, *self.arguments)]


class FinanceWithFunds(Finance):
    """Also runs the funds. It needs SQLite or PostgreSQL."""

    def tree(self) -> Sequence[zc.Child]:
        return [FUNDS, *super().tree()]
