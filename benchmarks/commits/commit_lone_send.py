"""A lone send to a worker on another node, over the time of three commits and two remote calls.

It is timed from the call of its sender to the commit of its receiver. The three are measured in turns, on idle nodes.
"""

from __future__ import annotations

import asyncio
import statistics
import sys
import time
from itertools import count

import zmqcluster as zc
from benchmarks.harness.peer import free_ports, running_peer
from zmqcluster.durable.state.saved_state import own_state

COOKIE = "of the benchmark alone"
SENDS_COUNT = 50
PAUSE_S = 0.003
WAIT_S = 60.0
clock = time.monotonic  # the same in all processes of a host


class Account(zc.GenServer, durable="benchmark lone sends"):
    total: int = 0

    @zc.call
    def add(self) -> str:
        self.total += 1
        return zc.node().name

    @zc.call
    def transfer(self, to: str, waiting: zc.Pid) -> None:
        self.total -= 1
        accounts[to].credit.on_commit(waiting)

    @zc.cast
    def credit(self, waiting: zc.Pid) -> None:
        self.total += 1
        own_state("credit()").pending_rows().writes().callbacks.append(lambda: zc.send(waiting, clock()))


class Echo(zc.GenServer):
    @zc.call
    def say(self) -> None:
        pass


accounts = zc.Workers(Account)


async def answer() -> None:
    """The other node, until its input ends."""
    await Echo.start(name="echo")
    await zc.Supervisor.start_link([accounts])
    await asyncio.to_thread(sys.stdin.read)


async def key_on(node: str) -> str:
    numbers = count()
    while await accounts[key := f"account {next(numbers)}"].add() != node:
        pass
    return key


async def after_pause() -> float:
    await asyncio.sleep(PAUSE_S)
    return clock()


async def compare(peer: str) -> float:
    await zc.Supervisor.start_link([accounts])
    await zc.joined(1, WAIT_S)
    while len(accounts.supervisor.members()) < 2:
        await asyncio.sleep(0.01)
    sender, receiver, echo = accounts[await key_on(zc.node().name)], await key_on(peer), Echo.at(("echo", peer))
    commits_s, calls_s, sends_s = [], [], []
    for _ in range(SENDS_COUNT):
        for call, times_s in ((sender.add, commits_s), (echo.say, calls_s)):
            began_s = await after_pause()
            await call()
            times_s.append(clock() - began_s)
        began_s = await after_pause()
        await sender.transfer(receiver, zc.self())
        sends_s.append(await zc.receive(float) - began_s)
    return statistics.median(sends_s) / (3 * statistics.median(commits_s) + 2 * statistics.median(calls_s))


def measure(store: str) -> float:
    own, peer = (f"node{number}@127.0.0.1:{port}" for number, port in enumerate(free_ports(2)))
    with running_peer("benchmarks.commits.commit_lone_send", peer, store):
        return zc.run(compare, peer, name=own, cookie=COOKIE, topologies=[zc.Static([peer])], store=store)


if __name__ == "__main__":
    zc.run(answer, name=sys.argv[1], cookie=COOKIE, store=sys.argv[2])
