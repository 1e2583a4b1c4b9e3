"""OpenWork: asks for the jobs and parked mail of each kind. They are in the store, so one host of a kind answers."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

from zmqcluster.dashboard.view import WorkRow
from zmqcluster.errors import ClusterError
from zmqcluster.monitoring import inspect

__all__ = ["OpenWork"]

Fields = dict[str, Any]
AGE_S_MAX = 60.0  # an older count does not show that all is well


class OpenWork:
    """It remembers the kinds of a member that has stopped answering: their work is unknown, and not absent."""

    def __init__(self) -> None:
        self._nodes: dict[str, Fields] = {}

    def add(self, answers: Mapping[str, Fields]) -> None:
        """Take the answer of each member to the request "store"; an empty one if it is silent."""
        self._nodes = {name: each or {**self._nodes.get(name, {}), "trouble": True} for name, each in answers.items()}

    async def rows(self, timeout_s: float) -> list[WorkRow]:
        return [_row(each) for each in await self.ask("work counts", timeout_s)]

    async def ask(self, request: str, timeout_s: float) -> list[Fields]:
        """Return the answer for each kind: see monitoring/open_work/answers.py."""
        kinds = {each["kind"] for node in self._nodes.values() for each in node.get("kinds", ())}
        kinds.update(kind for node in self._nodes.values() for kind in node.get("surveyed", ()))
        return await asyncio.gather(*(self._ask(request, kind, timeout_s) for kind in sorted(kinds)))

    async def _ask(self, request: str, kind: str, timeout_s: float) -> Fields:
        hosts = {name: each for name, each in self._nodes.items() if kind in each.get("surveyed", ())}
        if not hosts:
            return {"kind": kind, "problem": "its nodes have no store"}
        host = min(hosts, key=lambda name: (bool(hosts[name]["trouble"]), not hosts[name]["allows_values"], name))
        incidents = sum(each["surveyed"][kind] for each in hosts.values())
        try:
            return {"kind": kind, **await inspect.ask_about_workers(host, (request, kind, incidents), timeout_s)}
        except ClusterError:
            return {"kind": kind, "problem": f"{host} does not answer"}


def _row(answer: Fields) -> WorkRow:
    age_s = answer.get("age_s", 0.0)
    problem = answer.get("problem", f"they were last counted {age_s / 60:.0f} min ago" if age_s > AGE_S_MAX else "")
    return WorkRow(answer["kind"], answer.get("counts", {}), answer.get("tries", 0), problem, answer.get("limit"))
