"""This release refuses an object as a new key, but finds the keys of the last release, and restarts its children."""

import pytest

from tests.support.bus.scripts import output, scripts
from tests.support.releases import OLD, needs_release

pytestmark = [pytest.mark.cluster, needs_release]

COMMON = """
from typing import NamedTuple

@zc.message
class Seat(NamedTuple):
    row: int
    place: int

class Usher(zc.GenServer):
    @zc.call
    def where(self):
        return zc.node().name.partition("@")[0]

SEAT = Seat(1, 2)
names, groups, ushers = zc.ClusterRegistry("names"), zc.Groups("groups"), zc.ClusterSupervisor("ushers")
locks = zc.StrongRegistry("locks", voters=["new@127.0.0.1"])
"""
HOLDER = """
async def main():
    await zc.Supervisor.start_link([names, groups, locks, ushers])
    await names.register(("own", SEAT))
    groups.join(SEAT)
    for number, registry in enumerate([names, locks]):
        await ushers.ensure(f"usher {number}", Usher, name=registry.via(SEAT), timeout_s=30)
    await names.register("complete")
    await zc.receive()

zc.run(main, name="old@127.0.0.1", topologies=[zc.Local()])
"""
READER = """
async def main():
    await zc.Supervisor.start_link([names, groups, locks, ushers])
    holder = await names.wait_for("complete", 30)
    while groups.get_members(SEAT) != [holder]:
        await asyncio.sleep(0.05)
    print(names.whereis(("own", SEAT)) == holder)
    zc.send(holder, "stop")
    for registry in names, locks:
        while getattr(registry.whereis(SEAT), "node", None) != zc.node().name:
            await asyncio.sleep(0.05)
        print(await Usher.at(registry.via(SEAT)).where())

zc.run(main, name="new@127.0.0.1", topologies=[zc.Local()])
"""


def test_keys_of_the_last_release_keep_working(tmp_path):
    with scripts(tmp_path) as start:
        start(COMMON + HOLDER, python=OLD)
        assert output(start(COMMON + READER)).split() == ["True", "new", "new"]
