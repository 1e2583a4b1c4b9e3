"""Node of the demo: the finance application in an OS process, which accepts donations from the parent process.

The parent sends JSON lines to stdin: first the settings, then lists of donations, at last the question for the totals.
The node reports events as JSON lines on stdout, and stops at the end of stdin. Times are of time.monotonic, which all
processes of a host share.
"""

import asyncio
import json
import sys
import time
from decimal import Decimal
from typing import Any

import zmqcluster as zc
from zmqcluster.demo.finance import (
    DONORS,
    TOPOLOGIES,
    Donation,
    FinanceWithFunds,
    all_totals,
    fund_totals,
    process_and_fund,
)

TICK_S = 0.01
FUNDS_STEP_S = 0.05
FUNDS_SILENCE_S_MAX = 30.0  # without a donation that reaches a fund; then the rest counts as lost


class Reports:
    """Events for the parent; those of one turn of the event loop are written together."""

    def __init__(self) -> None:
        self._lines: list[str] = []

    def add(self, event: str, **fields: Any) -> None:
        if not self._lines:
            asyncio.get_running_loop().call_soon(self._write)
        self._lines.append(json.dumps({"event": event, **fields}))

    def _write(self) -> None:
        sys.stdout.write("\n".join(self._lines) + "\n")
        sys.stdout.flush()
        self._lines.clear()


async def donate(donation: Donation, reports: Reports) -> None:
    """Process a donation, and report its receipt with the node of the worker."""
    try:
        receipt = await process_and_fund(donation)
    except zc.ClusterError as error:
        reports.add("failed", id=donation.id, donor=donation.donor, problem=str(error))
        return
    worker = DONORS.names.whereis(donation.donor)
    reports.add("finished", id=donation.id, receipt=receipt, node=worker.node if worker else "")


async def wait_for_funds(reports: Reports) -> None:
    """Wait until the funds have as many donations as the donors, or get no further ones."""
    given = sum([donor["receipts_count"] async for _, donor in zc.states("finance.donors")])
    before, changed_s = 0, time.monotonic()
    while time.monotonic() - changed_s < FUNDS_SILENCE_S_MAX:
        received = sum([fund["donations_count"] async for _, fund in zc.states("finance.funds")])
        if received >= given:
            return
        if received > before:
            before, changed_s = received, time.monotonic()
            reports.add("funding")
        await asyncio.sleep(FUNDS_STEP_S)


async def report_totals(reports: Reports) -> None:
    await wait_for_funds(reports)
    funds = {region: as_text(totals) for region, totals in (await fund_totals()).items()}
    reports.add("totals", totals=as_text(await all_totals()), funds=funds)


def as_text(totals: dict[str, Decimal]) -> dict[str, str]:
    return {currency: str(total) for currency, total in totals.items()}


async def lines_of_stdin() -> asyncio.StreamReader:
    reader = asyncio.StreamReader(limit=1 << 20)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    return reader


async def main(nodes_count: int) -> None:
    reports = Reports()

    def on_started(*_: object) -> None:  # called in the process of the worker
        reports.add("started", donor=DONORS.names.keys()[0], at=time.monotonic())

    zc.telemetry.attach("demo", "finance.worker.started", on_started)
    await FinanceWithFunds.start(lambda node, _: reports.add("nodedown", node=node, at=time.monotonic()))
    while len(DONORS.supervisor.members()) < nodes_count:
        await asyncio.sleep(TICK_S)
    reports.add("ready")
    async for line in await lines_of_stdin():
        match json.loads(line):
            case "totals":
                zc.spawn(report_totals, reports)
            case donations:
                for id, donor, region, amount, currency in donations:
                    zc.spawn(donate, Donation(id, donor, region, Decimal(amount), currency), reports)


if __name__ == "__main__":
    # The parent sends donations only after "ready", so the first reader of stdin cannot take any of them.
    settings = json.loads(sys.stdin.readline())
    zc.run(main, settings.pop("nodes_count"), topologies=TOPOLOGIES, **settings)
