"""OpenWork: asks for the jobs and the mail of each kind. They are in the store, so one node answers for a kind.

That is a host of the kind if there is one. The store also has kinds that nobody hosts, and any node counts those.
"""

import asyncio
from collections.abc import Mapping
from typing import Any

from zmqcluster.errors import ClusterError
from zmqcluster.tools.dashboard.view import WorkRow
from zmqcluster.tools.monitoring import inspect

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
        """Return the answer for each kind: see tools/monitoring/open_work/answers.py."""
        hosted = {each["kind"] for node in self._nodes.values() for each in node.get("kinds", ())}
        hosted.update(kind for node in self._nodes.values() for kind in node.get("surveyed", ()))
        readers = [name for name, each in self._nodes.items() if each.get("surveys_any")]
        listing = await self._ask_one(readers, ("work kinds",), timeout_s) if readers else {}
        kinds = sorted({*hosted, *listing.get("stored", ())})
        answers = await asyncio.gather(*(self._ask(request, kind, readers, timeout_s) for kind in kinds))
        found = [{"kind": kind, "is_hosted": kind in hosted, **each} for kind, each in zip(kinds, answers, strict=True)]
        if problem := _problem_of(listing):
            found.append({"kind": "", "is_hosted": False, "problem": problem})
        return found

    async def _ask(self, request: str, kind: str, readers: list[str], timeout_s: float) -> Fields:
        hosts = [name for name, each in self._nodes.items() if kind in each.get("surveyed", ())]
        incidents = sum(self._nodes[name]["surveyed"][kind] for name in hosts)
        # A host is no reader if its store cannot list letters.
        able = [name for name in hosts if name in readers] or readers or hosts
        if not able:
            return {"problem": "its nodes have no store"}
        return await self._ask_one(able, (request, kind, incidents), timeout_s)

    async def _ask_one(self, names: list[str], request: tuple[Any, ...], timeout_s: float) -> Fields:
        def rank(name: str) -> tuple[bool, ...]:
            node = self._nodes[name]
            return bool(node.get("trouble")), not node.get("surveyed"), not node.get("allows_values")

        name = min(sorted(names), key=rank)
        try:
            return await inspect.ask_about_workers(name, request, timeout_s)
        except ClusterError:
            return {"problem": f"{name} does not answer"}


def _problem_of(answer: Fields) -> str:
    age_s = answer.get("age_s", 0.0)
    return str(answer.get("problem", f"they were last counted {age_s / 60:.0f} min ago" if age_s > AGE_S_MAX else ""))


def _row(answer: Fields) -> WorkRow:
    return WorkRow(
        answer["kind"],
        answer.get("counts", {}),
        answer.get("tries", 0),
        _problem_of(answer),
        answer.get("limit"),
        answer.get("lower_bounds", []),
        answer["is_hosted"],
        answer.get("killers", {}),
    )
