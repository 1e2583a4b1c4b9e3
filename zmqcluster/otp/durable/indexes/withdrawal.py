"""Withdrawal of indexes: whoever writes states without an index first says so in the catalog."""

from __future__ import annotations

from collections.abc import Callable

from zmqcluster.otp.durable.indexes.catalog import Catalog
from zmqcluster.stores.index_store import IndexStore

__all__ = ["change_catalog", "read_catalog"]


async def read_catalog(store: IndexStore, kind: str) -> str | None:
    return (await store.catalogs([kind])).get(kind)


async def change_catalog(store: IndexStore, kind: str, change: Callable[[Catalog], Catalog]) -> Catalog:
    """Apply ``change`` to the stored catalog, and return the result. Nothing is written if it changes nothing."""
    while True:
        text = await read_catalog(store, kind)
        old = Catalog.of(text)
        new = change(old)
        if new == old or new.text == text or await store.write_catalog(kind, text, new.text) is not None:
            return new
