"""Writes a SQLite store as SQL, and its export, for tests/conformance/test_saved_formats.py.

    python -m tests.support.durable.freeze_store tests/conformance/saved_formats/format_2

Run it once for a new format. The files of a format that was released are never written again.
"""

from __future__ import annotations

import asyncio
import sqlite3
import sys
import tempfile
import time
from contextlib import closing, redirect_stdout
from pathlib import Path
from unittest.mock import patch

import zmqcluster as zc
from tests.support.durable.accounts import KIND, accounts, do_business
from tests.support.running import run_real
from zmqcluster.__main__ import main
from zmqcluster.durable.mail.letter import describe
from zmqcluster.stores.sqlite.store import SqliteStore

BACK_S = 5 * 365 * 86_400  # so that the retry is due on any machine that runs the test
STATUSES = ["parked", "pending", "pending", "retrying", "waiting"]


async def fill(store: SqliteStore) -> None:
    supervisor = await zc.Supervisor.start([accounts])
    await do_business(delay_s=90 * 365 * 86_400)
    await accounts["ada"].send("ice", 3, "crash")
    async with asyncio.timeout(30):
        while sorted([describe(letter).status async for letter in store.letters()]) != STATUSES:
            await asyncio.sleep(0.01)
    await zc.stop(supervisor)
    assert sorted([describe(letter).status async for letter in store.letters()]) == STATUSES


def freeze(stem: str, path: Path) -> None:
    store = SqliteStore(path)

    run_real(lambda: fill(store), store=store)
    with closing(sqlite3.connect(path)) as database, open(f"{stem}.sql", "x", encoding="utf-8") as file:
        file.writelines(f"{statement}\n" for statement in database.iterdump())
    with open(f"{stem}.jsonl", "x", encoding="utf-8") as file, redirect_stdout(file):
        assert main(["states", KIND, "--all", "--store", str(path)]) == 0


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, patch("time.time", lambda: time.time_ns() / 1e9 - BACK_S):
        freeze(sys.argv[1], Path(folder, "state.db"))
