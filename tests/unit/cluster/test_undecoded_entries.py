"""An entry that a node cannot decode is left out there, but holds its name, and appears once its class is known."""

import asyncio
from collections.abc import Iterator
from enum import StrEnum
from typing import Any

import pytest

import zmqcluster as zc
from tests import reference
from tests.support.program_releases import Releases
from tests.support.program_releases import release as release
from zmqcluster.cluster.replica import replica_core
from zmqcluster.cluster.replica_keys import REGISTRIES
from zmqcluster.native.notes import Undecoded
from zmqcluster.network.protocol.replication.replication_messages import StreamDelta
from zmqcluster.testing.simulation import Simulation

STATUS = "@zc.message\nclass Status(enum.Enum):\n    BUSY = 1"

names = zc.ClusterRegistry("n", resolve=lambda key, first, second: second.pid)
groups = zc.Groups("g")
online = zc.Presence("p")


async def main() -> None:
    await zc.Supervisor.start_link([names, groups, online])
    await zc.receive()


async def hold(name: Any, value: Any = None) -> None:
    await names.register(name, value=value)
    await zc.receive()


@pytest.fixture
def unknown(release: Releases) -> Undecoded:
    """A value that every node can send, and none can decode until ``STATUS`` is defined again."""
    content = zc.encode(release(STATUS).Status.BUSY)
    release.forget()
    return Undecoded(content)


@pytest.fixture
def pair() -> Iterator[Simulation]:
    with Simulation(1, 3) as simulation:
        simulation.start("a", main)
        simulation.start("b", main)
        simulation.run_ms(1_000)
        yield simulation


@pytest.mark.parametrize("decode", [zc.decode, reference.decode])
def test_only_the_value_of_one_entry_stays_encoded(unknown: Undecoded, decode: Any) -> None:
    pid = zc.Pid("a@b", 1, 1)
    delta = StreamDelta(pid, 1, [("x", pid, unknown, 1, 0), ("y", pid, [5], 2, 0), ("z",)])
    assert decode(zc.encode(delta)) == delta


def test_the_name_stays_taken_until_its_holder_exits(pair: Simulation, unknown: Undecoded) -> None:
    holder = pair.spawn("a", hold, "x", [unknown])
    pair.run_ms(100)

    async def register_two() -> None:
        await names.register("first")  # the next one takes the fast path
        with pytest.raises(zc.AlreadyRegistered):
            await names.register("x")
        assert names.lookup("x") is None
        assert [row.key for row in names.select()] == ["first"]
        zc.send(holder, "exit")

    pair.run_on("b", register_two)
    pair.run_ms(100)
    assert pair.at("b", lambda: replica_core(REGISTRIES["n"]).hidden) == {}
    pair.run_on("b", lambda: names.register("x"))


def test_a_conflict_leaves_the_first_holder(pair: Simulation, unknown: Undecoded) -> None:
    pair.cut(["a"], ["b"])
    first = pair.spawn("a", hold, "x", [unknown])
    pair.run_ms(10_000)
    second = pair.spawn("b", hold, "x")
    pair.run_ms(100)
    assert pair.at("b", lambda: names.whereis("x")) == second
    pair.heal()
    pair.eventually(lambda: not pair.at("b", lambda: zc.is_alive(second)), 30_000)
    assert pair.at("a", lambda: names.whereis("x")) == first


def test_entries_appear_when_their_class_is_imported(
    pair: Simulation, unknown: Undecoded, release: Releases, caplog: pytest.LogCaptureFixture
) -> None:
    async def write() -> None:
        for number in range(20):
            online.track("room", str(number), [unknown])
        groups.join(unknown)
        await names.register(unknown)
        await hold("x", [unknown])

    def seen() -> tuple[int, int, int]:
        return len(online.list("room")), len(groups.which_groups()), len(names.select())

    pair.spawn("a", write)
    pair.run_ms(5_000)
    assert pair.at("b", seen) == (0, 0, 0)
    assert caplog.text.count("presence:p: left out an entry") == 1
    status = release(STATUS).Status
    pair.run_ms(1_000)
    assert pair.at("b", seen) == (20, 1, 2)
    assert pair.at("b", lambda: online.get_by_key("room", "3"))[0].meta == [status.BUSY]


def test_subscribers_see_such_an_update_as_a_leave(pair: Simulation, unknown: Undecoded) -> None:
    chat = zc.PubSub("chat")
    present = zc.Presence("present", pubsub=chat)
    diffs = []

    async def write() -> None:
        await zc.Supervisor.start_link([chat, present])
        await asyncio.sleep(1)
        present.track("room", "ada", "here")
        for meta in ([unknown], "back"):
            await asyncio.sleep(1)
            present.update("room", "ada", meta)
        await zc.forever()

    async def read() -> None:
        await zc.Supervisor.start_link([chat, present])
        chat.subscribe("room")
        while True:
            diff = await zc.receive()
            diffs.append((list(diff.joins), list(diff.leaves)))

    pair.spawn("a", write)
    pair.spawn("b", read)
    pair.run_ms(4_000)
    assert diffs == [(["ada"], []), ([], ["ada"]), (["ada"], [])]


def test_metadata_is_passed_on_by_a_node_that_lacks_its_class(
    pair: Simulation, unknown: Undecoded, release: Releases
) -> None:
    pair.run_on("a", lambda: names.put_meta("x", [unknown]))
    pair.run_ms(100)
    pair.stop("a")
    assert pair.at("b", lambda: names.get_meta("x", None)) is None
    pair.start("c", main)
    pair.run_ms(2_000)
    status = release(STATUS).Status
    assert pair.at("c", lambda: names.get_meta("x")) == [status.BUSY]


def test_the_labels_of_a_supervisor_travel_as_text() -> None:
    class Label(StrEnum):
        GPU = "gpu"

    def profile(label: str) -> bytes:
        return zc.encode(zc.ClusterSupervisor("s", labels=[label])._host.profile)

    assert profile(Label.GPU) == profile("gpu")
