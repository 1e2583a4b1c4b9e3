"""Index entries in the backups of this release, and of the last one."""

from __future__ import annotations

import asyncio
import subprocess
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tests.support.postgres_server import new_database
from tests.support.releases import NEW, OLD, needs_release
from tests.support.stores.either_store import remove_stored_queues
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.store import Key
from zmqcluster.testing.index_store_contract import FIRST, KIND, at, entries_of, hits, indexed, with_indexes

pytestmark = pytest.mark.cluster

KEYS = [Key(KIND, name) for name in (" ", "aisha", "x" * 1_000)]
ENTRIES = at(b"\0k" * 700, columns='{"é": 1.10}'.encode())
EMPTY_STATE = b"\x80"


async def opened(address: str, stack: AsyncExitStack) -> IndexStore:
    store = open_store(address)
    stack.push_async_callback(store.close)
    return await with_indexes(store)


async def fill(store: IndexStore) -> None:
    await store.save([indexed(ENTRIES, key, state=EMPTY_STATE) for key in KEYS])
    await store.write_catalog(KIND, None, FIRST)


@pytest.mark.parametrize("python", [pytest.param(NEW, id="this"), pytest.param(OLD, id="last", marks=needs_release)])
def test_backup_takes_entries_and_catalogs_from_one_dialect_to_the_other(tmp_path: Path, python: str) -> None:
    addresses = [str(tmp_path / "first.db"), new_database(), str(tmp_path / "last.db")]

    def run(*arguments: str) -> str:
        return subprocess.check_output([python, "-m", "zmqcluster", *arguments], cwd=tmp_path, text=True)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            await fill(await opened(addresses[0], stack))
            for number, address in enumerate(addresses[1:]):
                target = await opened(address, stack)
                await target.save([indexed(at(b"later"), Key(KIND, "omar"))])
                await target.write_catalog("later", None, FIRST)
                if python == OLD:
                    remove_stored_queues(addresses[number])
                    remove_stored_queues(address)
                summary = run("backup", f"{number}.db", "--store", addresses[number])
                assert summary.endswith("has 3 states: 3 donors\n")
                run("restore", f"{number}.db", "--store", address, "--replace")
                assert await target.catalogs() == {KIND: FIRST}
                assert sorted(name for _, name in await hits(target)) == [key.name for key in KEYS]
                assert [await entries_of(target, key) for key in KEYS] == [ENTRIES] * 3

    asyncio.run(main())
