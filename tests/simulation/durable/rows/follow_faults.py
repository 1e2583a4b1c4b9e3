"""Readers of the bank's audit logs under the faults of ``check_faults``. A fourth node has no store.

At every item: it is the next one of the committed log, so what a reader has seen is always a prefix of the final log.
A reader whose node is lost resumes on another one with the text of its last position, as a browser does.
After the last heal every reader has the whole log, and when they have ended no node keeps anything for them.

``python -m tests.simulation.durable.rows.follow_faults 17`` runs one seed and prints its trace.
With ``200 5000`` it runs a range.
"""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from dataclasses import dataclass, field

import zmqcluster as zc
from tests.simulation.durable.campaigns import run_command
from tests.simulation.durable.rows.bank_faults import KEYS, Bank
from tests.support.durable.bank import ACCOUNTS, KIND, Entry
from zmqcluster.core import STATE_WRITER
from zmqcluster.durable.workers.follow.follower import CHECK_S, FOLLOWERS
from zmqcluster.testing import FaultRun

STORELESS = "d"
READERS_COUNT = 8
DELAYS_S = (0.0, 0.0, 0.01, 0.7)  # that a reader takes for each item


@dataclass
class Browser:
    """A reader that outlasts its nodes."""

    key: str
    delay_s: float
    seen: list[Entry] = field(default_factory=list)
    last_event_id: str = ""
    node: str = ""
    pid: zc.Pid | None = None
    scheduler: object = None  # of the node on which it was started


class Followers(Bank):
    nodes = 4

    def __init__(self, run: FaultRun, stack: ExitStack) -> None:
        super().__init__(run, stack)
        run.children[STORELESS] = []
        self.fates.pop("poison", None)
        self.browsers = [Browser(self.chance.choice(KEYS), self.chance.choice(DELAYS_S)) for _ in range(READERS_COUNT)]

    def on_start(self, node: zc.Node) -> None:
        super().on_start(node)
        if node.name == self.simulation.full_name(STORELESS):
            node.store = None

    async def invariant(self) -> None:
        self.reconnect(1.0)
        await self.settle()
        slowest_s = max(each.delay_s * len(self.books[each.key].entries) for each in self.browsers)
        await self.wait_for_none(self._behind, 2 * CHECK_S + slowest_s)
        for browser in self.browsers:
            self._disconnect(browser)
        await self.wait_for_none(self._left_behind, 2 * CHECK_S + 1)

    def call_some(self) -> None:
        super().call_some()
        self.reconnect(0.6)

    def reconnect(self, share: float) -> None:
        """Start this share of the readers that do not run, and move a few others."""
        for browser in self.browsers if self.awake else ():
            if self._is_connected(browser) and browser.node in self.awake and self.chance.random() < 0.05:
                self._disconnect(browser)
            if not self._is_connected(browser) and self.chance.random() < share:
                browser.node = self.chance.choice(self.awake)
                browser.scheduler = self.simulation.node(browser.node).scheduler
                browser.pid = self.simulation.spawn(browser.node, self._follow, browser)

    def _is_connected(self, browser: Browser) -> bool:
        is_up = browser.pid is not None and browser.node in self.simulation.running
        return is_up and self.simulation.node(browser.node).scheduler is browser.scheduler

    def _disconnect(self, browser: Browser) -> None:
        pid, browser.pid = browser.pid, None
        self.simulation.at(browser.node, lambda: zc.exit(pid, "kill"))

    async def _follow(self, browser: Browser) -> None:
        me, key = zc.self(), browser.key
        try:
            async for position, entry in ACCOUNTS[key].audit.follow(browser.last_event_id):
                if browser.pid != me:
                    return
                self.simulation.trace.add(browser.node, f"reads {position} of {key}")
                if list(self.books[key].entries[: position + 1]) != [*browser.seen, entry]:
                    self.problems.append(f"{key}: {entry} at {position} is not the next item of the committed log")
                browser.seen.append(entry)
                browser.last_event_id = str(position)
                if browser.delay_s:
                    await asyncio.sleep(browser.delay_s)
        except zc.NoMember:
            return  # its node stops
        except zc.ClusterError as error:
            self.problems.append(f"a reader of {key} fails: {error!r}")

    def _behind(self) -> list[str]:
        behind = [each for each in self.browsers if each.seen != list(self.books[each.key].entries)]
        return [f"a reader of {each.key} on {each.node} is behind, with {len(each.seen)} items" for each in behind]

    def _left_behind(self) -> list[str]:
        kept = {name: self.simulation.node(name).scheduler.node_local for name in self.simulation.names}
        return [
            f"{name} keeps something for readers that have ended"
            for name, local in kept.items()
            if FOLLOWERS[KIND] in local or (STATE_WRITER in local and local[STATE_WRITER].followed)
        ]


if __name__ == "__main__":
    run_command(Followers.run_seed)
