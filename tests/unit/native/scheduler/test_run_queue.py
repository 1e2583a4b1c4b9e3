"""Turns of the run queue: they end when their time is over, and a process can start one of another node."""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable

import pytest

import zmqcluster as zc
from tests.support.native.scheduler_network import Recorder, SchedulerNetwork
from tests.support.running import run_real
from zmqcluster import _core as core
from zmqcluster.support.constants import TURN_NS_MAX, TURNS_MAX

MESSAGES_COUNT = 100
handled: Counter[int] = Counter()  # in each turn


def spin(turns: int) -> None:
    """Run for as long as some turns."""
    until_ns = time.perf_counter_ns() + turns * TURN_NS_MAX
    while time.perf_counter_ns() < until_ns:
        pass


def work() -> None:
    spin(2)
    handled[zc.node().scheduler.turns] += 1


class Server(zc.GenServer):
    def handle_cast(self, request: object) -> None:
        work()


async def worker() -> None:
    while True:
        await zc.receive()
        work()


async def flood_a_server() -> None:
    server = await Server.start()
    for _ in range(MESSAGES_COUNT):
        zc.cast(server, "work")


async def flood_a_coroutine() -> None:
    pid = zc.spawn(worker)
    for _ in range(MESSAGES_COUNT):
        zc.send(pid, "work")


@pytest.mark.parametrize("flood", [flood_a_server, flood_a_coroutine])
def test_slow_messages_then_a_turn_handles_few(flood: Callable[[], Awaitable[None]]) -> None:
    async def main() -> None:
        handled.clear()
        await flood()
        while handled.total() < MESSAGES_COUNT:
            await asyncio.sleep(0)

    run_real(main)
    assert max(handled.values()) <= 4  # the clock is read after 1, 2 and 4


def test_loop_is_busy_between_turns_then_they_are_longer() -> None:
    """Not with a server: one preempted handler would mark the node as strained, which ends each turn early."""

    async def main() -> None:
        handled.clear()
        await flood_a_coroutine()
        while handled.total() < MESSAGES_COUNT:
            spin(5)  # in a callback of the loop, not in a turn
            await asyncio.sleep(0)

    run_real(main)
    assert max(handled.values()) > 3


def test_turn_of_another_node_inside_a_process_then_the_process_continues(network: SchedulerNetwork) -> None:
    seen, far = [], Recorder(network["b"])

    async def nests() -> None:
        before = asyncio.current_task()
        network["b"].deliver(far.pid, 1)
        network["b"].begin_batch()
        network["b"].end_batch()
        seen.extend([asyncio.current_task() is before, core.self(), list(far.messages)])
        await asyncio.sleep(0)

    pid = network["a"].spawn(nests())
    network.turn()
    assert seen == [True, pid, [1]]


def test_turns_when_frames_come_while_the_node_is_busy_then_few_follow_in_a_row(network: SchedulerNetwork) -> None:
    """Else a node under load would read its sockets and fire its timers ever more rarely."""

    async def busy() -> None:
        while True:
            core.send(core.self(), "again")
            await core.receive()

    node = network["a"]
    node.spawn(busy())
    for _ in range(3 * TURNS_MAX):
        node.begin_batch()
        node.end_batch()
    before = node.turns
    network.loop.call_soon(network.loop.stop)
    network.loop.run_forever()

    assert node.turns - before == TURNS_MAX
