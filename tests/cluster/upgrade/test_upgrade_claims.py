"""The last release takes over the timers that one of our nodes has claimed, and reads our rows of ``zc.clusters``."""

import sqlite3
import time
from contextlib import closing

import pytest

import zmqcluster as zc
from tests.support.bus.scripts import scripts
from tests.support.node_process import free_name
from tests.support.releases import NEW, OLD, needs_release

pytestmark = [pytest.mark.cluster, needs_release]

# Each piece of work prints its name. The first node sets the timers, and never ends a piece of work.
PROGRAM = """
from zmqcluster.otp.state_machine import Elapsed, Keep, Timeout

async def work(name):
    if name != "job" or not IS_FIRST:
        print(name)
    await asyncio.sleep(1000 if IS_FIRST else 0)

class Archive(zc.GenServer, durable="archives"):
    @zc.call
    def begin(self):
        zc.set_alarm("alarm", 0.2)
        zc.set_alarm("next alarm", 0.2)

    async def handle_info(self, alarm):
        await work(alarm.name)

    @zc.job
    async def nap(archive):
        await zc.sleep("nap", 1)
        await zc.step("work", work, "job")

class Door(zc.StateMachine, durable="doors"):
    def initial(self):
        return self.shut

    async def shut(self, event):
        return await work("timeout") if isinstance(event, Elapsed) else Keep(Timeout(0.2, None))

    @zc.call
    def begin(self):
        zc.send(zc.self(), "begin")

archives, doors = zc.Workers(Archive), zc.Workers(Door)

async def main():
    await zc.Supervisor.start_link([archives, doors])
    if IS_FIRST:
        await archives["one"].nap.start()
        await archives["one"].begin()
        await doors["one"].begin()
    await zc.forever()

cluster = {"name": NAMES[0], "topologies": [zc.Static(NAMES)], "cookie": "the cookie of this test"} if NAMES else {}
zc.run(main, store=STORE, **cluster)
"""


@pytest.fixture
def store(tmp_path):
    return tmp_path / "shop.db"


@pytest.fixture
def start(tmp_path, store):
    def start(python, *names, is_first=False):
        return start_script(f"STORE, NAMES, IS_FIRST = {str(store)!r}, {names}, {is_first}\n{PROGRAM}", python=python)

    with scripts(tmp_path) as start_script:
        yield start


def states(store, kind):
    with closing(sqlite3.connect(store)) as database:
        rows = database.execute("SELECT state FROM zmqcluster_state WHERE kind = ?", (kind,))
        return [zc.decode(state) for (state,) in rows]


def marks(store):
    (archive,), (door,) = states(store, "archives"), states(store, "doors")
    return [*archive.get("zc.alarms.marks", {}).values(), *door.get("zc.timeouts.marks", {}).values()]


def wait_until(condition):
    deadline_s = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)


def lines(program, count):
    return {program.stdout.readline().strip() for _ in range(count)}


@pytest.mark.parametrize("is_cluster", [False, True], ids=["lone nodes", "cluster"])
def test_the_last_release_ends_the_work_of_a_node_that_was_killed_with_claims(start, store, is_cluster):
    new_name, old_name = free_name("new"), free_name("old")
    new = start(NEW, *[new_name] * is_cluster, is_first=True)
    assert lines(new, 2) == {"alarm", "timeout"}
    assert {len(mark) for mark in marks(store)} == {4}, "a mark has no claim"
    if is_cluster:
        old = start(OLD, old_name, new_name)
        wait_until(lambda: sum(token.endswith(" member") for row in states(store, "zc.clusters") for token in row) == 2)
    new.kill()
    new.wait()
    if not is_cluster:
        old = start(OLD)

    assert lines(old, 4) == {"alarm", "next alarm", "timeout", "job"}
    wait_until(lambda: not marks(store))
    old.terminate()
    printed, logged = old.communicate()
    assert not printed and "Traceback" not in logged and "cannot" not in logged, logged
