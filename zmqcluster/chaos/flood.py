"""Fault ``flood``: all nodes call one server at ten times its capacity, whatever it answers.

Each call has a number. The server records those that ran and each caller the outcomes, so the two can be compared.
"""

import asyncio
import time
from collections.abc import Iterator, Mapping
from typing import Any

from zmqcluster.core import call
from zmqcluster.errors import ClusterError
from zmqcluster.network.protocol.node_events import NodeDown
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.current_node import node

ANSWERED, REFUSED, TIMED_OUT = "answered", "Overloaded", "CallTimeout"  # any other outcome is the name of its error
NAME = "chaos.flooded"
HANDLER_S = 0.01
CALLS_PER_S = 10 / HANDLER_S  # of all nodes together
TIMEOUT_S = 0.5
RECOVERY_S_MAX = 5.0  # a server that sheds nothing needs 9 s for the backlog of the shortest flood
TICK_S = 0.005

Account = Mapping[str, Any]  # what ``Flood.account`` returns


class Flooded(GenServer):
    def init(self) -> None:
        self.runs: list[tuple[str, int]] = []

    @call
    async def work(self, caller: str, number: int) -> None:
        self.runs.append((caller, number))
        await asyncio.sleep(HANDLER_S)

    @call
    def take_runs(self, caller: str) -> list[int]:
        """Return and forget the numbers of the calls of ``caller`` that ran."""
        taken = [number for each, number in self.runs if each == caller]
        self.runs = [run for run in self.runs if run[0] != caller]
        return taken


class Flood:
    """The part of one node in floods: it has a server that can be flooded, and it calls."""

    def __init__(self) -> None:
        self._outcomes: list[str] = []
        self._lost: list[str] = []

    async def start(self) -> None:
        await Flooded.start_link(name=NAME)
        node().watch(self._on_node_event)

    async def send(self, target: str, per_s: float, seconds: float) -> None:
        """Call the server of the node ``target`` from a new task each, and wait for all outcomes."""
        self._lost.clear()
        calls: list[asyncio.Task[str]] = []
        began_s = time.monotonic()
        for number in range(round(per_s * seconds)):
            if began_s + number / per_s > time.monotonic():
                await asyncio.sleep(TICK_S)
            calls.append(asyncio.create_task(_outcome(target, number)))
        self._outcomes = await asyncio.gather(*calls)

    async def account(self, target: str) -> Account:
        """Return the outcomes of the last flood, the sessions that it ended, and its calls that ran.

        The last is None if the server does not answer again. Its answer follows all earlier calls of this node.
        """
        try:
            runs = await Flooded.at((NAME, target)).take_runs.within(RECOVERY_S_MAX)(node().name)
        except ClusterError:
            runs = None
        return {"outcomes": self._outcomes, "lost": self._lost, "runs": runs}

    def _on_node_event(self, event: object) -> None:
        if isinstance(event, NodeDown):
            self._lost.append(event.node)


async def _outcome(target: str, number: int) -> str:
    try:
        await Flooded.at((NAME, target)).work.within(TIMEOUT_S)(node().name, number)
    except ClusterError as error:
        return type(error).__name__
    return ANSWERED


def flood_problems(accounts: Mapping[str, Account]) -> Iterator[str]:
    """Yield a sentence for each guarantee that a flood has violated. ``accounts`` are by calling node."""
    if not any(REFUSED in account["outcomes"] for account in accounts.values()):
        yield "no call of the flood was refused"
    for name, account in accounts.items():
        if account["lost"]:
            yield f"{name} lost its session with {', '.join(account['lost'])} in the flood"
        if errors := sorted(set(account["outcomes"]) - {ANSWERED, REFUSED, TIMED_OUT}):
            yield f"calls of {name} failed in the flood with {', '.join(errors)}"
        if account["runs"] is None:
            yield f"{name} gets no answer within {RECOVERY_S_MAX:.0f} s after the flood"
        else:
            yield from _wrong_outcomes(name, account["outcomes"], account["runs"])


def _wrong_outcomes(name: str, outcomes: list[str], runs: list[int]) -> Iterator[str]:
    ran = set(runs)
    counts = {
        "were refused, and ran": sum(outcomes[number] == REFUSED for number in ran),
        "were answered, and did not run": sum(each == ANSWERED and at not in ran for at, each in enumerate(outcomes)),
        "ran again": len(runs) - len(ran),
    }
    return (f"{count:,} calls of {name} {what}" for what, count in counts.items() if count)
