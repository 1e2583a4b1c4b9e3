"""The number of shards changes in a running cluster: rolling deploys, joins, partitions, clients and the log.

``python -m tests.simulation.durable.shards.shard_deploys 17`` runs one seed of the campaign, and prints its trace.
"""

import asyncio
import logging
from collections.abc import Iterable, Iterator
from functools import partial

import pytest

import zmqcluster as zc
from tests.simulation.durable.shards.shard_deploys import WEB, run_seed
from zmqcluster.durable.commit.staleness import SETTLE_S
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.workers import switch
from zmqcluster.durable.workers.directory import directory_of
from zmqcluster.durable.workers.protocol.agreement import LOST_MS, LayoutReport
from zmqcluster.durable.workers.switch import LayoutServer
from zmqcluster.testing import Simulation
from zmqcluster.tools.monitoring.metrics import METRICS

KIND = "test switched tills"
KEYS = [f"till {number}" for number in range(12)]
SWITCH_MS_MAX = 5_000


class Till(zc.GenServer, durable=KIND):
    total: int = 0

    @zc.call
    def add(self) -> int:
        self.total += 1
        return self.total

    @zc.call
    def read(self) -> int:
        return self.total


tills = zc.Workers(Till)


class Shop(Simulation):
    def deploy(self, names: str, shards: int | None) -> None:
        """Start or restart these nodes, one after another."""
        workers = zc.Workers(Till, shards=shards)
        for name in names:
            if name in self.running:
                self.stop(name)
            self.start(name, partial(_serve, workers.client_spec() if name == WEB else workers))
            self.run_ms(500)

    def used(self, names: str) -> set[int]:
        return {self.at(name, lambda: directory_of(KIND).layout.shards) for name in names}

    def wait_for(self, names: str, shards: int, within_ms: int = SWITCH_MS_MAX) -> None:
        self.eventually(lambda: self.used(names) == {shards}, within_ms, step_ms=5)

    def call_all(self, name: str, method: str = "add") -> set[int]:
        return set(self.run_on(name, lambda: asyncio.gather(*(getattr(tills[key], method)() for key in KEYS))))

    def metric(self, name: str, metric: str) -> object:
        (found,) = (each for each in METRICS if each.name == metric)
        return dict(self.at(name, lambda: list(found.read(self.node(name)))))[KIND,]


async def _serve(child: object) -> None:
    await zc.Supervisor.start_link([child])
    await zc.forever()


@pytest.fixture
def shop() -> Iterator[Shop]:
    with Shop(0, 3, clients=[WEB]) as simulation:
        yield simulation


@pytest.fixture
def reports(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The nodes to which a report was sent."""
    peers, send = [], LayoutServer._send

    def noting(self: LayoutServer, peer: str, inner: object) -> None:
        if isinstance(inner, LayoutReport):
            peers.append(peer[0])
        send(self, peer, inner)

    monkeypatch.setattr(LayoutServer, "_send", noting)
    return peers


@pytest.mark.usefixtures("quiet")
@pytest.mark.parametrize("seed", range(4))
def test_rolling_deploys_lose_nothing(seed: int) -> None:
    run_seed(seed)


@pytest.mark.soak
@pytest.mark.usefixtures("quiet")
def test_deploys_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    for seed in list(soak_seeds)[:4]:
        run_seed(seed)


@pytest.mark.usefixtures("quiet")
@pytest.mark.always
def test_a_switch_that_ignores_former_holders_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LayoutServer, "holder_of", lambda self, key: self.agreement.shards)
    monkeypatch.setattr("zmqcluster.durable.workers.directory.SwitchingLayout.layout_of", lambda self, _: self._new)
    with pytest.raises(AssertionError, match="two live instances"):
        for seed in range(0, 10, 2):
            run_seed(seed)


def test_nodes_that_differ_are_named_once_and_counted(shop: Shop, caplog: pytest.LogCaptureFixture) -> None:
    shop.deploy("abc", None)
    shop.deploy("a", 8)
    shop.run_ms(10_000)
    others = f"{shop.full_name('b')}, {shop.full_name('c')}: shards=None"
    assert shop.used("abc") == {0} and caplog.text.count("shards=None stays in use") == 3  # once on each node
    assert caplog.text.count(f"This node has shards=8; {others}") == 1
    assert [shop.metric(name, "zmqcluster_shards_differing_nodes") for name in "abc"] == [2, 1, 1]
    shop.deploy("bc", 8)
    shop.wait_for("abc", 8)
    assert shop.metric("a", "zmqcluster_shards_in_use") == 8
    assert shop.metric("a", "zmqcluster_shards_differing_nodes") == 0


@pytest.mark.parametrize("shards", [None, 8])
def test_equal_nodes_never_switch_and_send_nothing_while_idle(shop: Shop, reports: list[str], shards: int) -> None:
    workers = zc.Workers(Till, shards=shards)
    for name in "abc":
        shop.start(name, partial(_serve, workers))
    assert not shop.loop.run_until(lambda: len(shop.node("a").nodes()) == 2 and -1 in shop.used("abc"), 500, step_ms=1)
    assert shop.call_all("a") == {1} and bool(reports) == bool(shards)
    reports.clear()
    shop.run_ms(10_000)
    assert not reports


@pytest.mark.parametrize(("old", "new"), [(None, 8), (8, None), (8, 3)])
def test_a_node_that_has_run_alone_takes_the_layout_of_the_cluster(shop: Shop, old: int, new: int) -> None:
    shop.deploy("ab", old)
    assert shop.call_all("a") == {1}
    shop.cut("c", "ab")
    shop.deploy("c", new)
    assert shop.call_all("c") == {2} and shop.used("c") == {new or 0}
    shop.heal()
    shop.eventually(lambda: len(shop.node("c").nodes()) == 2, 10_000, step_ms=1)
    assert shop.call_all("a", "read") == {2} and shop.call_all("c") == {3} and shop.call_all("b") == {4}
    shop.wait_for("abc", old or 0)


def test_sides_of_a_long_partition_with_different_layouts_heal(shop: Shop) -> None:
    shop.deploy("abc", None)
    shop.deploy("ab", 8)
    assert shop.call_all("a") == {1}
    shop.cut("c", "ab")
    shop.run_ms(10_000)
    assert shop.used("abc") == {0} and shop.call_all("c") == {2}
    shop.eventually(lambda: shop.used("ab") == {8}, LOST_MS, step_ms=1_000)
    assert shop.call_all("a") == {3}
    shop.heal()
    shop.eventually(lambda: len(shop.node("c").nodes()) == 2, 30_000, step_ms=5)
    assert shop.call_all("c", "read") == {3} and shop.call_all("c") == {4}
    shop.wait_for("abc", 8)


def test_states_in_the_memory_of_the_nodes_survive_a_switch() -> None:
    with Shop(0, list("abc"), store="copies") as shop:
        for total, shards in enumerate((None, 8, None), 1):
            shop.deploy("abc", shards)
            shop.wait_for("abc", shards or 0)
            assert shop.call_all("a") == {total}


def test_replies_are_confirmed_by_the_store_until_after_a_switch(shop: Shop) -> None:
    """The end of the last node is a reason to doubt too, so the test cancels that period."""
    shop.deploy("abc", None)
    shop.deploy("ab", 8)
    shop.run_ms(2 * SETTLE_S * 1_000)
    shop.call_all("a")
    shop.stop("c")
    shop.at("a", current_writer).trusted_from_s = 0.0
    shop.wait_for("ab", 8)
    assert shop.at("a", current_writer).trusted_from_s > shop.loop.time() + SETTLE_S - 1


@pytest.mark.parametrize(("hosts", "client"), [(None, 8), (8, None), (8, 3)])
def test_a_client_follows_the_hosts(shop: Shop, hosts: int, client: int) -> None:
    shop.deploy("ab", hosts)
    shop.deploy(WEB, client)
    assert shop.call_all(WEB) == {1} and shop.used(f"ab{WEB}") == {hosts or 0}


@pytest.mark.parametrize(("old", "new"), [(None, 64), (64, None), (64, 32)])
@pytest.mark.parametrize("caller", ["a", WEB])
def test_a_call_waits_for_its_own_worker_only(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, old: int, new: int, caller: str
) -> None:
    """The workers end slowly and one at a time, so that the switch takes longer than a call may."""
    monkeypatch.setattr(switch, "ENDING_MAX", 1)
    monkeypatch.setattr(Till, "terminate", lambda self, reason: asyncio.sleep(0.04), raising=False)
    shop.deploy(f"ab{WEB}", old)
    shop.deploy("ab", new)
    assert shop.call_all(caller) == {1}
    shop.wait_for("a", -1)

    async def add_while_switching() -> None:
        for _ in range(20):
            await asyncio.gather(*(tills[key].add.within(0.15)() for key in KEYS))

    shop.run_on(caller, add_while_switching)
    shop.wait_for("ab", new or 0)
    assert shop.call_all("b", "read") == {21}


def test_many_workers_without_shards_are_noted_once(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(switch, "OUTGROWN_COUNT", len(KEYS))
    shop.deploy("a", None)
    shop.run_on("a", partial(tills.start_many, KEYS[1:]))
    with caplog.at_level(logging.WARNING):
        assert "shards=1024" not in caplog.text
        for key in ("one", "two", "three"):
            shop.run_on("a", tills[key].add)
    assert caplog.text.count("With zc.Workers(Till, shards=1024)") == 1
