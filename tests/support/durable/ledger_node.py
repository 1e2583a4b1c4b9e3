"""Node whose callers keep durable workers busy, and note what was acknowledged. Call ``serve`` with NAME STORE PEER...

It prints "ready" when each caller has had a reply. When its input ends it prints a ``Report`` as JSON, and stays.
"""

from __future__ import annotations

import asyncio
import json
import logging
import sys
import time
from dataclasses import asdict, dataclass, field
from typing import ClassVar

import zmqcluster as zc
from tests.support.cookie import COOKIE

KIND = "test ledgers"
PAUSE_S = 0.2
# Of each node. A fresh one changes each worker once, so no later save hides a loss.
CALLERS = {"plain": 30, "once": 4, "fresh": 4}


class Ledger(zc.GenServer, durable=KIND):
    sleep_after_s: ClassVar = 2.0
    counts: dict[str, int] = {}  # by calling node

    @zc.call
    def add(self, caller: str) -> int:
        self.counts[caller] = self.counts.get(caller, 0) + 1
        return self.counts[caller]


LEDGERS = zc.Workers(Ledger)


@dataclass
class Report:
    """``counts`` has the least and the most that each worker may have counted for this node."""

    counts: dict[str, tuple[int, int]] = field(default_factory=dict)
    replies_s: dict[str, list[float]] = field(default_factory=dict)  # monotonic times, by caller
    wrong_replies: list[str] = field(default_factory=list)
    loop_lag_s: float = 0.0


async def keep_calling(style: str, caller: str, report: Report, stopped: asyncio.Event) -> None:
    here, replies_s, has_failed = zc.node().name, [], False
    while not stopped.is_set() or has_failed:
        key = f"{caller} {here} {len(replies_s)}" if style == "fresh" else caller
        least, most = report.counts.get(key, (0, 0))
        add = LEDGERS[key].add if style == "plain" else LEDGERS[key].add.once(f"{here} {len(replies_s)}")
        most = most + 1 if style == "plain" else least + 1  # a plain call that has failed may have counted
        report.counts[key] = least, most
        try:
            count = await add(here)
        except zc.ClusterError:
            has_failed = True
        else:
            if not least < count <= most:
                report.wrong_replies.append(f"{key} has counted {count} calls of {here}, not {least + 1} to {most}")
            report.counts[key], has_failed = (count, count), False
            replies_s.append(time.monotonic())
            report.replies_s[caller] = replies_s
        await asyncio.sleep(PAUSE_S)


async def watch_loop(report: Report) -> None:
    while True:
        due_s = time.monotonic() + 0.01
        await asyncio.sleep(0.01)
        report.loop_lag_s = max(report.loop_lag_s, time.monotonic() - due_s)


async def main() -> None:
    await zc.Supervisor.start_link([LEDGERS])
    await zc.joined(2, 60.0)
    report, stopped = Report(), asyncio.Event()
    names = [(style, f"{style} {number}") for style, count in CALLERS.items() for number in range(count)]
    callers = asyncio.gather(*(keep_calling(style, caller, report, stopped) for style, caller in names))
    while len(report.replies_s) < len(names) and not callers.done():
        await asyncio.sleep(0.05)
    zc.spawn(watch_loop, report)
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.read)
    stopped.set()
    await callers
    print(json.dumps(asdict(report)), flush=True)
    await zc.forever()


def serve() -> None:
    logging.basicConfig(format="%(asctime)s %(message)s")
    name, store, *peers = sys.argv[1:]
    zc.run(main, name=name, cookie=COOKIE, store=store, topologies=[zc.Static(peers)])
