"""Catalogs of indexes in a restore. Running nodes may lack an index of the backup, and commit before they notice it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from typing import Any

from zmqcluster.durable.indexes.catalog import Catalog
from zmqcluster.errors import ConfigError
from zmqcluster.stores.backup_rows import BackupItem, LifeRow
from zmqcluster.stores.open_store import open_store
from zmqcluster.support.system.threads import ThreadExecutor

__all__ = ["present_catalogs", "withdraw_unknown"]


def present_catalogs(store_name: str) -> dict[str, str]:
    """Return the catalogs of the store that is replaced; none if it cannot be read, which the restore then reports."""

    async def read(store: Any) -> dict[str, str]:
        store.restrict_to_reading()
        try:
            return dict(await store.catalogs())
        except (OSError, ConfigError):
            return {}
        finally:
            await store.close()

    with ThreadExecutor(1) as thread:  # the caller may have an event loop
        return thread.submit(asyncio.run, read(open_store(store_name))).result()


def withdraw_unknown(items: Iterable[BackupItem], present: dict[str, str]) -> Iterator[BackupItem]:
    """Yield the items of a backup, in which only those indexes stay complete that are so in the ``present`` store."""
    for item in items:
        if isinstance(item, LifeRow) and (item.life, item.collection) == (0, "zc.catalog"):
            maintained = Catalog.of(present.get(item.kind)).definitions_with("complete")
            catalog = Catalog.of(item.value.decode()).for_writer(maintained, "a backup was restored")
            yield item if catalog.text is None else item._replace(value=catalog.text.encode())
        else:
            yield item
