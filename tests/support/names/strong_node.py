"""Node whose worker waits for a strong name, and writes to a database while it holds it.

Call ``serve`` with the arguments NAME DATABASE VOTER...; without a database the node only votes. Instead of the voters
there may be URLs of an etcd.

test ── stdin:  block 20.0 ──> node        test <─ stdout:  held 117815423133941760 ── node
"""

from __future__ import annotations

import asyncio
import os
import sqlite3
import sys
import time
from dataclasses import replace
from typing import Any

import zmqcluster as zc
from tests.support.cookie import COOKIE

HUNG_S = 8.0
PAUSE_S = 0.02
SCHEMA = (
    "CREATE TABLE fence (token INTEGER); INSERT INTO fence VALUES (0); CREATE TABLE writes (token INTEGER, pid INTEGER)"
)


async def work(names: zc.StrongRegistry, database: str) -> None:
    """Write a row again and again, as long as the database accepts the fencing token."""
    token = await names.register("job", wait=True)
    print("held", token, flush=True)
    with sqlite3.connect(database, isolation_level=None) as db:
        while True:
            db.execute("BEGIN IMMEDIATE")
            if db.execute("UPDATE fence SET token = ?1 WHERE token <= ?1", (token,)).rowcount:
                db.execute("INSERT INTO writes VALUES (?, ?)", (token, os.getpid()))
            db.execute("COMMIT")
            await asyncio.sleep(PAUSE_S)


async def obey() -> None:
    """Block the event loop when the test says so."""
    while line := await asyncio.to_thread(sys.stdin.readline):
        time.sleep(float(line.split()[1]))


async def main(voters: list[str], database: str) -> None:
    options: dict[str, Any] = {"backend": zc.Etcd(voters)} if "://" in voters[0] else {"voters": voters}
    names = zc.StrongRegistry("names", **options)
    await zc.Supervisor.start_link([names])
    zc.spawn(obey)
    while database:
        zc.spawn_monitor(work, names, database)
        await zc.receive(zc.Down)
    await zc.forever()


async def vote_alone() -> None:
    """Run a node whose other voters do not."""
    await zc.Supervisor.start_link([zc.StrongRegistry("names", voters=["x@127.0.0.1:1", "y@127.0.0.1:1"])])
    await zc.forever()


def serve() -> None:
    name, database, *voters = sys.argv[1:]
    others = [voter for voter in voters if "@" in voter]
    timing = replace(zc.Timing.lan(), hung_ms=int(HUNG_S * 1000))
    zc.run(main, voters, database, name=name, cookie=COOKIE, topologies=[zc.Static(others)], timing=timing)
