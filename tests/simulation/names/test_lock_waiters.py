"""A strong lock for which many processes wait: the work of a hand-over, the order, and the timeouts."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from zmqcluster.cluster.strong_registry.handle import StrongRegistry
from zmqcluster.cluster.strong_registry.protocol.strong_names import StrongNames
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits
from zmqcluster.errors import AlreadyRegistered, NoQuorum
from zmqcluster.exits import Kill
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import exit, forever, scheduler, send
from zmqcluster.testing.simulated_network import Conditions
from zmqcluster.testing.simulation import Simulation

LIMITS = LeaseLimits.of(Timing.local().silence_ms)

locks = StrongRegistry("locks", voters=["a@10.0.0.1:7100", "b@10.0.0.2:7100", "c@10.0.0.3:7100"])


async def main() -> None:
    await Supervisor.start_link([locks])
    await forever()


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    """All connections are equally fast, because a claim whose request is delayed may be passed by the next one."""
    with Simulation(1, 3, conditions=Conditions(gossip_loss=0.0, latency_ms=(1.0, 1.0))) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(LIMITS.hold_ms + 500)
        yield simulation


async def hold(requester: Any = None) -> None:
    await locks.set_lock("x", requester)
    await forever()


async def take_turn(log: list[Any], number: int, timeout_s: float | None = None) -> None:
    try:
        async with locks.lock("x", timeout_s=timeout_s) as token:
            log.append((number, token))
            await asyncio.sleep(0.001)
            assert log[-1] == (number, token)
    except (AlreadyRegistered, NoQuorum) as error:
        log.append(error)


@pytest.mark.parametrize("waiters", [15, 600])
def test_a_hand_over_takes_as_many_messages_however_many_wait(
    cluster: Simulation, waiters: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The waiters get the lock in the order in which they came, on whichever node."""
    log: list[Any] = []
    holder = cluster.spawn("a", hold)
    for number in range(waiters):
        cluster.run_ms(2)
        cluster.spawn("abc"[number % 7 % 3], take_turn, log, number)
    cluster.run_ms(100)
    received, receive = [], StrongNames._receive
    monkeypatch.setattr(StrongNames, "_receive", lambda *arguments: received.append(1) or receive(*arguments))

    cluster.at("a", lambda: exit(holder, Kill()))
    cluster.eventually(lambda: len(log) == waiters, 60_000)

    assert len(received) / waiters < 40
    assert [number for number, _ in log] == list(range(waiters))
    assert [token for _, token in log] == sorted({token for _, token in log})


def test_each_waiter_whose_time_is_over_hears_who_has_the_lock(cluster: Simulation) -> None:
    """Also one that has just become the first of its node, so that no voter has answered it yet."""
    log: list[Any] = []
    holder = cluster.spawn("a", hold)
    cluster.run_ms(50)
    for number in range(30):
        cluster.spawn("b", take_turn, log, number, 0.2 + number // 2 / 1000)
    cluster.run_ms(220)
    assert [(type(error), error.pid) for error in log] == [(AlreadyRegistered, holder)] * 30


def test_a_waiter_that_came_after_the_cut_hears_of_no_quorum(cluster: Simulation) -> None:
    log: list[Any] = []
    cluster.spawn("a", hold)
    cluster.run_ms(50)
    cluster.spawn("b", take_turn, log, 0)
    cluster.run_ms(50)
    cluster.cut("b", "ac")
    cluster.run_ms(LIMITS.lease_ms)
    cluster.spawn("b", take_turn, log, 1, 0.1)
    cluster.run_ms(200)
    assert [type(error) for error in log] == [NoQuorum]


def test_waiters_that_end_are_skipped(cluster: Simulation) -> None:
    log: list[Any] = []
    holder = cluster.spawn("a", hold)
    cluster.run_ms(50)
    waiters = [cluster.spawn("b", take_turn, log, number) for number in range(5)]
    cluster.run_ms(50)
    cluster.at("b", lambda: [exit(waiters[number], Kill()) for number in (0, 3)])
    cluster.at("a", lambda: exit(holder, Kill()))
    cluster.run_ms(500)
    assert [number for number, _ in log] == [1, 2, 4]


def test_a_requester_shares_the_lock_from_any_place_in_the_queue(cluster: Simulation) -> None:
    got: list[str] = []

    async def share(requester: str) -> None:
        await locks.set_lock("x", requester)
        got.append(requester)
        await forever()

    holder = cluster.spawn("a", hold)
    cluster.run_ms(50)
    for requester in "pqpqp":
        cluster.spawn("b", share, requester)
    cluster.run_ms(50)
    cluster.at("a", lambda: exit(holder, Kill()))
    cluster.run_ms(500)
    assert got == ["p"] * 3


def test_locks_are_released_to_a_voter_whose_mailboxes_are_over_their_budget(cluster: Simulation) -> None:
    """The releases are sent in the turn of the holder that ends, and a refusal would end the session."""

    async def hold_many() -> None:
        for number in range(30):
            await locks.set_lock(number)
        await forever()

    def fill() -> None:
        scheduler().mailbox_bytes_max = 2**20
        for _ in range(100):
            scheduler().deliver_unpaused(idle, bytes(50_000))

    holder = cluster.spawn("a", hold_many)
    idle = cluster.spawn("b", asyncio.Event().wait)
    cluster.run_ms(500)
    cluster.at("b", fill)
    cluster.at("a", lambda: send(idle, bytes(50_000)))  # the answer tells it that b is full
    cluster.run_ms(50)
    session = cluster.node("a").scheduler.connection_to(idle.node)
    cluster.at("a", lambda: exit(holder, Kill()))
    assert cluster.run_on("b", lambda: locks.set_lock(29, timeout_s=0.1))
    assert cluster.node("a").scheduler.connection_to(idle.node) is session
