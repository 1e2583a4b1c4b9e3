"""A node that looks for peers and has never had one says so. In virtual time."""

import logging
from collections.abc import Collection, Iterator

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation


class Misspelt(zc.Discovery):
    async def find(self) -> Collection[str]:
        raise OSError("no such name")


class Empty(zc.Discovery):
    async def find(self) -> Collection[str]:
        return []


@pytest.fixture
def single() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=1) as simulation:
        simulation.start("a")
        simulation.run_ms(100)
        yield simulation


def warnings(caplog: pytest.LogCaptureFixture) -> list[logging.LogRecord]:
    return [each for each in caplog.records if getattr(each, "zmqcluster", {}).get("event") == "node.alone"]


@pytest.mark.parametrize(
    ("topology", "reason"),
    [(Misspelt, "Misspelt failed to discover nodes: no such name"), (Empty, "Empty finds no other node")],
)
def test_nobody_is_found_then_one_warning_with_the_reason(
    topology: type[zc.Discovery], reason: str, single: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    single.run_on("a", lambda: single.node("a").add_topology(topology()))
    single.run_ms(29_000)
    assert warnings(caplog) == []
    single.run_ms(91_000)
    (record,) = warnings(caplog)
    assert record.levelno == logging.WARNING
    assert record.getMessage().endswith(f"and runs alone; {reason}")
    assert single.node("a").alone_s == pytest.approx(120, abs=1)


def test_first_peer_then_no_longer_alone_even_after_its_loss(caplog: pytest.LogCaptureFixture) -> None:
    with Simulation(seed=1, nodes=2) as simulation:
        simulation.start("a")
        simulation.run_ms(40_000)
        (record,) = warnings(caplog)
        assert simulation.full_name("b") in record.getMessage()
        assert simulation.node("a").alone_s == pytest.approx(40, abs=1)
        simulation.start("b")
        simulation.run_ms(10_000)
        simulation.crash("b")
        simulation.run_on("a", lambda: simulation.node("a").add_topology(Empty()))
        simulation.run_ms(40_000)
        assert (simulation.node("a").alone_s, warnings(caplog)) == (0, [record])


def test_node_that_expects_nobody_is_not_alone(single: Simulation, caplog: pytest.LogCaptureFixture) -> None:
    """Its ``Static`` lists only itself, and the topology that looked for others is removed."""
    node, topology = single.node("a"), Empty()
    single.run_on("a", lambda: node.add_topology(topology))
    single.run_on("a", lambda: node.remove_topology(topology))
    single.run_ms(60_000)
    assert (node.alone_s, warnings(caplog)) == (0, [])
