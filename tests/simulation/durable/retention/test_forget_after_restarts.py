"""``forget_after_s`` on a node that is deployed more often than its period."""

from collections.abc import Iterator
from dataclasses import field, replace
from itertools import count
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.stores.store import Key
from zmqcluster.testing import SimulatedStore, Simulation

KEY = Key("deployed carts", "ada")
TIMING = replace(zc.Timing.of(2_000, beats_lost=3, delay_ms=500), tick_ms=1_000, round_trip_ms=2_000)
PERIOD_S, UP_S = 3_000, 1_000


def define(addition: str = "") -> Any:
    class Cart(zc.GenServer, durable=KEY.kind):
        forget_after_s = PERIOD_S
        total: int = 0
        if addition == "attribute":
            coupon: str = ""
        elif addition == "log":
            history: zc.Log[int]
        elif addition == "factory":
            number: int = field(default_factory=count().__next__)

        @zc.call
        def add(self) -> None:
            self.total += 1

    return Cart


class Site(Simulation):
    def deploy(self, cls: Any, *, has_workers: bool = True) -> Any:
        """Restart the node, and return the handle of the cart."""
        carts = zc.Workers(cls)

        class Program(zc.Supervisor):
            children = [carts] if has_workers else []

        if self.running:
            self.stop("a")
        self.start("a", Program)
        self.run_ms(1)
        return carts[KEY.name] if has_workers else self.run_on("a", lambda: cls.start(name=KEY.name))

    def is_saved_after(self, seconds: float) -> bool:
        self.run_ms(seconds * 1000)
        return self.store.rows[KEY][1].state is not None


@pytest.fixture
def site() -> Iterator[Site]:
    with Site(nodes=["a"], timing=TIMING, store=SimulatedStore(latency_s=0.005)) as site:
        yield site


@pytest.mark.parametrize(("has_workers", "changed_s"), [(False, 10), (True, 0)], ids=["by name", "first moment"])
def test_the_period_continues_over_restarts(site: Site, has_workers: bool, changed_s: float) -> None:
    cart = site.deploy(define(), has_workers=has_workers)
    site.run_ms(changed_s * 1000)
    site.run_on("a", cart.add)
    saved = []
    for _ in range(5):
        saved.append(site.is_saved_after(UP_S))
        site.deploy(define(), has_workers=has_workers)
    assert all(saved[: PERIOD_S // UP_S]) and not saved[-1]


@pytest.mark.parametrize("addition", ["attribute", "log", "factory"])
def test_a_new_default_begins_a_period_only_if_it_may_be_random(site: Site, addition: str) -> None:
    cart = site.deploy(define())
    site.run_ms(10_000)
    site.run_on("a", cart.add)
    site.deploy(define(addition))
    assert site.is_saved_after(PERIOD_S - 1)
    assert site.is_saved_after(UP_S) == (addition == "factory")
