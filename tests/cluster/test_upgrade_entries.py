"""Index entries in backups, and under the row sweep of 0.2.0. ``make test-upgrade`` sets RELEASED_PYTHON."""

from __future__ import annotations

import asyncio
import subprocess
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tests.cluster.test_upgrade import NEW, OLD, needs_release
from tests.support.postgres_server import new_database
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.store import Key
from zmqcluster.testing.index_store_contract import FIRST, KIND, WHOLE, at, entries_of, hits, indexed, with_indexes

pytestmark = pytest.mark.cluster

KEYS = [Key(KIND, name) for name in (" ", "aisha", "x" * 1_000)]
ENTRIES = at(b"\0k" * 700, columns='{"é": 1.10}'.encode())
EMPTY_STATE = b"\x80"
INTERRUPTED_SWEEP = """
import asyncio, sys
from zmqcluster.otp.durable.row_sweep import RowSweep
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.store import Key

async def main(address, kind):
    store = open_store(address)
    await store.stage()
    lives = [(Key(kind, name), life) async for name, life in store.lives(kind)]
    await RowSweep(store, lambda: 0, lambda key: None)._visit(store, lives[:1])
    await store.close()

asyncio.run(main(*sys.argv[1:]))
"""


async def opened(address: str, stack: AsyncExitStack) -> IndexStore:
    store = open_store(address)
    stack.push_async_callback(store.close)
    return await with_indexes(store)


async def fill(store: IndexStore) -> None:
    await store.save([indexed(ENTRIES, key, state=EMPTY_STATE) for key in KEYS])
    await store.write_catalog(KIND, None, FIRST)


@pytest.mark.parametrize("python", [pytest.param(NEW, id="this"), pytest.param(OLD, id="0.2.0", marks=needs_release)])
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
                summary = run("backup", f"{number}.db", "--store", addresses[number])
                assert python == OLD or summary.endswith("has 3 states: 3 donors\n")
                run("restore", f"{number}.db", "--store", address, "--replace")
                assert await target.catalogs() == {KIND: FIRST}
                assert sorted(name for _, name in await hits(target)) == [key.name for key in KEYS]
                assert [await entries_of(target, key) for key in KEYS] == [ENTRIES] * 3

    asyncio.run(main())


@needs_release
@pytest.mark.parametrize("dialect", ["sqlite", "postgres"])
def test_sweep_of_the_release_deletes_the_catalog_before_any_entry(tmp_path: Path, dialect: str) -> None:
    address = new_database() if dialect == "postgres" else str(tmp_path / "state.db")

    async def main() -> None:
        async with AsyncExitStack() as stack:
            await fill(store := await opened(address, stack))
            await asyncio.to_thread(subprocess.check_call, [OLD, "-c", INTERRUPTED_SWEEP, address, KIND], cwd=tmp_path)
            assert await store.count_index(WHOLE) == (None, len(KEYS))

    asyncio.run(main())
