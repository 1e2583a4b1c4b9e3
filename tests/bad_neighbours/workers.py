"""What the workers of a node share (the rows), a healthy bystander that uses each, and the culprit beside it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import zmqcluster as zc

SHARED = ("committer", "threads", "limit", "node")
PLACES = ("handler", "init", "step")

exports = zc.Limit("exports", running=2)


class Scene:
    """What a test tells the workers, and what they tell it. It outlives their nodes."""

    def __init__(self) -> None:
        self.troubles: dict[tuple[str, str], Callable[[], Awaitable[object]]] = {}  # by the key and the place
        self.asked_s: dict[tuple[str, str], float] = {}  # by the row and the bystander
        self.served_s: dict[tuple[str, str], float] = {}
        self.finished: set[tuple[str, str]] = set()  # a culprit's key, and "letter" or "job"

    def waits_s(self, row: str) -> list[float]:
        """Return how long each bystander has waited; infinity if it still does."""
        asked_s = {probe: at_s for probe, at_s in self.asked_s.items() if probe[0] == row}
        return [self.served_s.get(probe, float("inf")) - at_s for probe, at_s in asked_s.items()]


scene = Scene()


def serve(row: str, key: str) -> None:
    scene.served_s.setdefault((row, key), asyncio.get_running_loop().time())


async def misbehave(place: str) -> None:
    trouble = scene.troubles.get((zc.own_key(), place))
    if trouble is not None:
        await trouble()


class Culprit(zc.GenServer, durable="culprits"):
    max_delivery_attempts = 3
    letters_count: int = 0

    async def init(self) -> None:
        await misbehave("init")

    @zc.call
    async def take_letter(self) -> None:
        await misbehave("handler")
        self.letters_count += 1
        zc.after_commit(scene.finished.add, (zc.own_key(), "letter"))

    @zc.job(limit=exports)
    async def export(culprit: Culprit, pause_s: float, timeout_s: float | None) -> None:
        await zc.step("prepare", asyncio.sleep, pause_s)
        await zc.step("export", misbehave, "step", timeout_s=timeout_s)
        scene.finished.add((zc.own_key(), "job"))


class Bystander(zc.GenServer, durable="bystanders"):
    count: int = 0

    @zc.call
    def use(self, row: str) -> None:
        self.count += 1
        if row == "committer":
            zc.after_commit(serve, row, zc.own_key())
        elif row == "node":
            zc.set_alarm("node", 0.01)
        else:
            self.work.start(row)

    def handle_info(self, alarm: zc.Alarm) -> None:
        serve("node", zc.own_key())

    @zc.job
    async def work(bystander: Bystander, row: str) -> None:
        await zc.step("add", sum, [1, 2], limit=exports if row == "limit" else None)
        serve(row, zc.own_key())


culprits, bystanders = zc.Workers(Culprit), zc.Workers(Bystander)


class Program(zc.Supervisor):
    children = [exports, culprits, bystanders]


async def ask_bystander(key: str) -> None:
    """Have a new worker use all that is shared."""
    for row in SHARED:
        scene.asked_s[row, key] = asyncio.get_running_loop().time()
        await bystanders[key].use.enqueue(row)
