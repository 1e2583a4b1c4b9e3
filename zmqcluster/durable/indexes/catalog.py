"""Catalog: what the store says about the indexes of one kind. It is a JSON text, which the SQL view reads too.

    {"indexes": {"by_status": {"status": "complete", "definition": {...}}}, "backfill": null, ...}

A *host* is a node that saves states of the kind. The *backfill* is a walk that writes the entries of the states that
were saved before an index existed. Only a complete index answers queries.

    (none) ──> waiting ── all hosts declare it ──> building ── the backfill ends ──> complete
                  ^  └─── no host declares it ───> dropping ── the backfill ends ──> (none)
                  └── from each status: somebody is about to write states without it

The last arrow is a *withdrawal*: whoever writes states without an index first says so in the catalog.

Each change is a compare-and-swap of the whole text. A later release may add fields, which this one ignores.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass, field, fields, replace
from functools import lru_cache
from typing import Any, Literal

from zmqcluster.core import current_scheduler
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.support.node_local import NodeKey

CATALOGS: NodeKey[dict[str, Catalog]] = NodeKey("durable.catalogs")

Status = Literal["waiting", "building", "complete", "dropping"]
# {"attributes": [[name, [its types]], ...], "columns": [name, ...], "fingerprint": of all else that decides an entry}
Definition = dict[str, Any]


@dataclass(frozen=True)
class Listed:
    """One index in a catalog. ``reason`` says why it is waiting."""

    status: Status
    definition: Definition
    reason: str = ""


@dataclass(frozen=True)
class BackfillProgress:
    """The backfill of all indexes that are building or dropping."""

    run: str  # no other backfill has this id
    node: str  # which runs it
    after: str | None = None  # the last name that is done; None until the scan may begin
    done_count: int = 0
    total_count: int = 0
    problem: str = ""  # why it does not advance


@dataclass(frozen=True)
class Catalog:
    """The indexes of one kind, by name, and their backfill.

    Attributes:
        has_outside_writer: a process that no node can ask, such as an import, may be writing states.
    """

    indexes: Mapping[str, Listed] = field(default_factory=dict)
    backfill: BackfillProgress | None = None
    has_outside_writer: bool = False

    @staticmethod
    @lru_cache(64)
    def of(text: str | None) -> Catalog:
        """Return the catalog in a stored text. One that cannot be read lists nothing, so its indexes are rebuilt."""
        try:
            stored = json.loads(text or "")
            indexes = {name: _from_known_fields(Listed, each) for name, each in stored["indexes"].items()}
            backfill = stored["backfill"] and _from_known_fields(BackfillProgress, stored["backfill"])
            return Catalog(indexes, backfill, stored["has_outside_writer"])
        except (ValueError, LookupError, TypeError, AttributeError):
            return Catalog()

    @property
    def text(self) -> str | None:
        """The text to store. A catalog without indexes is deleted."""
        return json.dumps(asdict(self), sort_keys=True) if self.indexes else None

    def is_complete(self, name: str, definition: Definition) -> bool:
        listed = self.indexes.get(name)
        return listed is not None and listed.status == "complete" and listed.definition == definition

    def names_with(self, *statuses: Status) -> list[str]:
        return [name for name, listed in self.indexes.items() if listed.status in statuses]

    def definitions_with(self, *statuses: Status) -> dict[str, Definition]:
        return {name: self.indexes[name].definition for name in self.names_with(*statuses)}

    def is_settled(self, declared: Mapping[str, Definition]) -> bool:
        """Whether it lists just these indexes, as complete."""
        return len(self.indexes) == len(declared) and self.definitions_with("complete") == declared

    def withdraw(self, names: Iterable[str], reason: str) -> Catalog:
        """Return the catalog in which these indexes must be built again. The backfill of others continues."""
        withdrawn = {name: replace(self.indexes[name], status="waiting", reason=reason) for name in names}
        catalog = replace(self, indexes={**self.indexes, **withdrawn})
        return catalog if catalog.names_with("building", "dropping") else replace(catalog, backfill=None)

    def for_writer(self, declared: Mapping[str, Definition], reason: str) -> Catalog:
        """Return the catalog that is true while somebody writes states with only these indexes."""
        trusted = self.definitions_with("building", "complete")
        not_maintained = [name for name in trusted if declared.get(name) != trusted[name]]
        catalog = self.withdraw(not_maintained, reason)
        return catalog.withdraw(declared.keys() & self.names_with("dropping"), "it was being removed")

    def describe(self, name: str) -> str:
        """Return how far an index is, as the end of a sentence."""
        listed, backfill = self.indexes.get(name), self.backfill
        if listed is None:
            return "no running node has declared it yet"
        if listed.status == "complete":
            return "it is complete"
        if listed.status == "waiting" or backfill is None:
            return f"its backfill has not begun: {listed.reason}"
        work = "its backfill" if listed.status == "building" else "no host declares it, and its removal"
        if backfill.after is None:
            return f"{work} begins within seconds, on {backfill.node}"
        total_count = max(backfill.total_count, backfill.done_count)
        text = f"{work} on {backfill.node} has read {backfill.done_count:,} of about {total_count:,} states"
        return f"{text}, and cannot continue: {backfill.problem}" if backfill.problem else text


def known_catalogs() -> dict[str, Catalog]:
    """Return the catalogs of the kinds that this node hosts, as it has last read or written them."""
    return current_scheduler().node_local.setdefault(CATALOGS, {})


def _from_known_fields(cls: type[Any], stored: dict[str, Any]) -> Any:
    return cls(**{each.name: stored[each.name] for each in fields(cls)})


async def read_catalog(store: IndexStore, kind: str) -> str | None:
    """Return the stored text of the catalog of a kind, or None."""
    return (await store.catalogs([kind])).get(kind)


async def change_catalog(store: IndexStore, kind: str, change: Callable[[Catalog], Catalog]) -> Catalog:
    """Apply ``change`` to the stored catalog, and return the result. Nothing is written if it changes nothing."""
    while True:
        text = await read_catalog(store, kind)
        old = Catalog.of(text)
        new = change(old)
        if new == old or new.text == text:
            return new
        if await store.write_catalog(kind, text, new.text) is not None:  # else somebody else has changed it
            return new
