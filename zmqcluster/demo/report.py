"""Output of the demo: a progress bar for terminals and log files, and the table at the end."""

import sys
from collections import defaultdict
from collections.abc import Iterator
from decimal import Decimal
from typing import NamedTuple

from zmqcluster.demo.finance import Donation
from zmqcluster.demo.run import DemoRun
from zmqcluster.support.shown_text import printable

BAR_COUNT = 40
FUNDS_SHOWN = 12
REGION_WIDTH = 20


class Progress:
    """On a terminal a line that is rewritten, otherwise a new line for each tenth of the donations."""

    def __init__(self) -> None:
        self._is_terminal = sys.stdout.isatty()
        self._shown = -1
        self._tenth = 0

    def show(self, run: DemoRun) -> None:
        done, total = len(run.receipts), run.total
        permille = done * 1000 // total
        if permille == self._shown:
            return
        self._shown = permille
        filled = done * BAR_COUNT // total
        alive = sum(node.alive for node in run.nodes)
        bar = "#" * filled + "." * (BAR_COUNT - filled)
        line = f"[{bar}] {done:,} of {total:,}  {alive} nodes, {len(run.starts):,} workers"
        if self._is_terminal:
            sys.stdout.write(f"\r{line}\x1b[K" + ("\n" if done == total else ""))
        elif done * 10 // total > self._tenth:
            self._tenth = done * 10 // total
            print(line)
        sys.stdout.flush()

    def note(self, line: str) -> None:
        line = printable(line)
        print(f"\r{line}\x1b[K" if self._is_terminal else line, flush=True)


class CurrencyTotal(NamedTuple):
    """The sum of the donations in one currency, and the sum of what the workers have saved."""

    currency: str
    donated: Decimal
    saved: Decimal

    @property
    def verdict(self) -> str:
        return "equal" if self.saved == self.donated else "DIFFERENT"


def totals(run: DemoRun, donations: list[Donation]) -> list[CurrencyTotal]:
    """Return the total of each currency."""
    donated: defaultdict[str, Decimal] = defaultdict(Decimal)
    for each in donations:
        donated[each.currency] += each.amount
    currencies = sorted(donated.keys() | run.totals.keys())
    return [CurrencyTotal(each, donated[each], run.totals.get(each, Decimal(0))) for each in currencies]


def fund_totals(run: DemoRun, donations: list[Donation]) -> list[tuple[str, CurrencyTotal]]:
    """Return each region with its total in each currency."""
    donated: defaultdict[tuple[str, str], Decimal] = defaultdict(Decimal)
    for each in donations:
        donated[each.fund, each.currency] += each.amount
    return [
        (region, CurrencyTotal(currency, donated[region, currency], run.funds.get((region, currency), Decimal(0))))
        for region, currency in sorted(donated.keys() | run.funds.keys())
    ]


def miscounted(run: DemoRun, donations: list[Donation]) -> list[str]:
    """Return the donors whose receipts are not 1, 2, 3, ...: a donation was lost, or was counted twice."""
    receipts: defaultdict[str, list[int]] = defaultdict(list)
    for each in donations:
        receipts[each.donor].append(run.receipts.get(each.id, 0))
    return [donor for donor, found in receipts.items() if sorted(found) != list(range(1, len(found) + 1))]


def table(run: DemoRun) -> list[str]:
    """Return the lines of the table: nodes, times, throughput."""
    before, after = run.starts.workers_at(run.killed_at), run.starts.workers_at(run.finished_at)
    lines = [f"{'':26}{'workers':^18}{'donations':^18}".rstrip()]
    lines.append(f"{'node':26}" + f"{'before':>9}{'after':>9}" * 2)
    for node in run.nodes:
        counts = [before[node.name], after[node.name], run.before[node.name], run.after[node.name]]
        label = f"{node.name} killed" if node is run.victim else node.name
        lines.append(f"{label:26}" + "".join(f"{count:>9,}" for count in counts))
    return [*lines, "", *(f"{name:28}{text}" for name, text in _times(run))]


def _times(run: DemoRun) -> Iterator[tuple[str, str]]:
    heard = sorted((name.partition("@")[0], (at - run.killed_at) * 1000) for name, at in run.nodedown_at.items())
    yield "kill to alert", ", ".join(f"{ms:.1f} ms on {name}" for name, ms in heard)
    failovers = run.failovers
    back = [at for at in failovers.values() if at is not None]
    if back:
        ms = (max(back) - run.killed_at) * 1000
        yield "kill to all workers back", f"{ms:.0f} ms; {len(back):,} of {len(failovers):,} run elsewhere"
    yield "retried", f"{run.repeated_count:,} donations without a reply; each counts once"
    seconds, count = run.processed_at - run.hurried_at, run.total - run.hurried_from
    if count and 0 < run.hurried_at < run.processed_at:
        yield "throughput", f"{count / seconds:,.0f} donations/s over the last {count:,}, as fast as it goes"


def total_table(totals: list[CurrencyTotal]) -> list[str]:
    """Return the lines of the table: each total from the file and from the workers."""
    lines = [f"{'total':8}{'donated':>22}{'saved by the workers':>24}"]
    return lines + [f"{each.currency:8}{each.donated:>22,}{each.saved:>24,}   {each.verdict}" for each in totals]


def fund_table(funds: list[tuple[str, CurrencyTotal]]) -> list[str]:
    """Return the lines of the table: what each fund should have and has. Differences come first."""
    lines = [f"{'fund':26}{'donated':>22}{'received':>22}"]
    for region, each in sorted(funds, key=lambda fund: fund[1].saved == fund[1].donated)[:FUNDS_SHOWN]:
        name = printable(" ".join(region.split()))[: REGION_WIDTH - 1]
        lines.append(f"  {name:{REGION_WIDTH}} {each.currency}{each.donated:>22,}{each.saved:>22,}   {each.verdict}")
    return lines + ([f"  and {len(funds) - FUNDS_SHOWN:,} more"] if len(funds) > FUNDS_SHOWN else [])
