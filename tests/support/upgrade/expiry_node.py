"""A node of any release from 0.2.0, with quick expiry. It answers each line of JSON: [function, argument, ...]."""

import asyncio
import json
import sys
from collections import Counter
from contextlib import ExitStack
from importlib.util import find_spec

import zmqcluster as zc
from tests.support.durable.durable_constants import IS_EARLIER_RELEASE, changed_constants
from tests.support.durable.quick_expiry import LAST, quick_expiry
from zmqcluster.stores.store import Key

KIND, DAY_S = "test expiring tills", 0.5


class Till(zc.GenServer, durable=KIND):
    once_window_s = DAY_S
    total: int = 0

    @zc.call
    def add(self) -> int:
        self.total += 1
        return self.total

    @zc.call
    def open(self) -> str:
        return self.count.start()

    @zc.call
    def close(self) -> zc.Stop:
        return zc.Stop(reply=None)

    @zc.job
    async def count(till: "Till") -> int:  # noqa: UP037
        return 7


tills = zc.Workers(Till)


async def add(name: str, first: int, end: int) -> list[int]:
    return [await tills[name].add.within(30).once(str(number))() for number in range(first, end)]


async def run_job(name: str) -> int:
    return await tills[name].count.result(await tills[name].open())


async def close(name: str) -> None:
    await tills[name].close()


async def rows(name: str) -> Counter[str]:
    key, store = Key(KIND, name), zc.node().store
    return Counter([row.collection async for _, life in store.lives(*key) async for row in store.rows_of(key, life)])


async def peers() -> int:
    return len(zc.node().nodes())


async def serve() -> None:
    await zc.Supervisor.start_link([tills])
    while line := await asyncio.to_thread(sys.stdin.readline):
        function, *arguments = json.loads(line)
        print(json.dumps(await globals()[function](*arguments)), flush=True)


def main() -> None:
    store, name, *others = sys.argv[1:]
    with ExitStack() as patches:
        constants = {"once.replies.REPLIES_MAX": LAST}
        has_expiry = not IS_EARLIER_RELEASE or find_spec("zmqcluster.otp.durable.expiry")  # since 0.3
        if has_expiry:
            patches.enter_context(quick_expiry(DAY_S))
            constants = {
                "cleanup.sweeper.CHECK_S": 0.05,
                "cleanup.row_sweep.VISIT_PAUSE_S": 0,
                "commit.staleness.SETTLE_S": 0.5,
            }
        patches.enter_context(changed_constants(constants))
        zc.run(serve, store=store, name=name, topologies=[zc.Static(others)] if others else [])
