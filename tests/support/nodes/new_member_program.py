"""Two releases of a program, of which the writer's has one more enum member. The reader starts the writer.

Usage: ``new_member_program.py PYTHON_OF_THE_WRITER``
"""

import asyncio
import enum
import subprocess
import sys
from typing import Any

import zmqcluster as zc

IS_WRITER = len(sys.argv) == 1
WRITER = "writer@127.0.0.1"
READER = "reader@127.0.0.1"
WITHIN_S = 60


@zc.message(tag="chat:Status")
class Status(enum.StrEnum):
    HERE = "here"
    if IS_WRITER:
        BUSY = "busy"


online = zc.Presence("online")
groups = zc.Groups("groups")
names = zc.ClusterRegistry("names")
strong = zc.StrongRegistry("strong", voters=[WRITER], watchdog=False)


class Writer(zc.GenServer):
    async def init(self) -> None:
        online.track("hall", "bob")
        await names.register("bob")
        await strong.register("bob", timeout_s=WITHIN_S)
        self.key: Any = None

    @zc.call
    async def write(self, member: str, mark: str) -> None:
        """Use ``member`` as a value and as a key, instead of the one before. Then add the entries ``mark``."""
        status = Status[member]
        online.update("hall", "bob", {"status": status})
        names.update_value("bob", lambda _: status)
        names.put_meta("bob", status)
        await strong.unregister("bob")
        await strong.register("bob", value=status)
        if self.key is not None:
            online.untrack("hall", self.key)
            groups.leave(self.key)
            names.delete_meta(self.key)
            await names.unregister(self.key)
            await strong.unregister(self.key)
        self.key = status
        for key in (status, mark):
            online.track("hall", key)
            groups.join(key)
            names.put_meta(key, 1)
            await names.register(key)
            await strong.register(key)

    @zc.call
    async def register_there(self, pid: zc.Pid) -> int:
        """Return how many of the requests for a process of the reader are refused."""
        refused_count = 0
        for request in (names.register, names.unregister, strong.register, strong.unregister):
            try:
                await request((Status.BUSY, 1), pid)
            except zc.DecodeError:
                refused_count += 1
        return refused_count


async def write() -> None:
    await zc.Supervisor.start_link([online, groups, names, strong])
    await Writer.start_link(name="writer")
    await zc.joined(1, WITHIN_S)
    zc.send(("reader", READER), zc.whereis("writer"))
    await zc.receive(timeout_s=2 * WITHIN_S)


def views(pid: zc.Pid) -> list[set[str]]:
    metas = {key for key in ("bob", Status.HERE, *"0123") if names.get_meta(key, None)}
    registered = {row.key for row in names.select()}
    return [set(groups.which_groups()), set(online.list("hall")), registered, set(strong.keys(pid)), metas]


async def check(pid: zc.Pid) -> None:
    writer = Writer.at(pid)
    marks: set[str] = set()
    for mark, member in zip("0123", ("BUSY", "HERE", "BUSY", "BUSY"), strict=True):
        await writer.write(member, mark)
        if not marks:  # so the first entries arrive in snapshots
            await zc.Supervisor.start_link([online, groups, names, strong], max_restarts=0)
            groups.monitor_scope()
        marks.add(mark)
        while not all(mark in view for view in views(pid)):
            await asyncio.sleep(0.01)
        expected = marks | {"bob", "here"} if member == "HERE" else marks
        assert views(pid) == [expected - {"bob"}, *[expected] * 4], views(pid)
    assert await writer.register_there(zc.self()) == 4


async def read() -> None:
    zc.register("reader")
    async with asyncio.timeout(WITHIN_S):
        with subprocess.Popen([sys.argv[1], "-P", __file__]) as child:
            try:
                pid = await zc.receive()
                await check(pid)
            finally:
                child.kill()
        while any(views(pid)[:4]):
            await asyncio.sleep(0.01)
    print("done")


if __name__ == "__main__":
    zc.run(write if IS_WRITER else read, name=WRITER if IS_WRITER else READER, topologies=[zc.Local()])
