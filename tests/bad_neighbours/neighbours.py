"""The columns: neighbours that live and misbehave. Each function does so for ``FAULT_MS``, and then behaves again."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import zmqcluster as zc

FAULT_MS = 15_000
FLOOD = b"f" * 100_000

noise, archive = zc.PubSub("noise"), zc.ClusterRegistry("archive")  # on all nodes


@dataclass(frozen=True)
class Neighbour:
    misbehave: Callable
    node: str  # beside a and b: the node x, or the client web
    is_logged: bool  # the log of a must name it
    ends_sessions: bool


NEIGHBOURS = {}


def neighbour(node="x", *, is_logged=True, ends_sessions=False):
    def add(function):
        NEIGHBOURS[function.__name__] = Neighbour(function, node, is_logged, ends_sessions)
        return function

    return add


def block(cluster, name):
    cluster.block(name)
    cluster.run_ms(FAULT_MS)
    cluster.resume(name)


@neighbour()
def blocked_node(cluster, links):
    block(cluster, "x")


@neighbour("web")
def blocked_client(cluster, links):
    block(cluster, "web")


def read_slowly(cluster, links, name):
    links.bytes_per_s[name] = 500_000
    cluster.run_ms(FAULT_MS)
    del links.bytes_per_s[name]


@neighbour()
def slow_node(cluster, links):
    read_slowly(cluster, links, "x")


@neighbour("web")
def slow_client(cluster, links):
    read_slowly(cluster, links, "web")


@neighbour()
def node_that_blocks_again_and_again(cluster, links):
    for _ in range(FAULT_MS // 2_500):
        cluster.block("x")
        cluster.run_ms(2_400)
        cluster.resume("x")
        cluster.run_ms(100)


@neighbour(is_logged=False)
def distant_node(cluster, links):
    faults, x = cluster.network.faults, cluster.full_name("x")
    latency_ms = faults.latency_ms
    faults.latency_ms = lambda source, target: latency_ms(source, target) + (100 if x in (source, target) else 0)
    cluster.run_ms(FAULT_MS)
    faults.latency_ms = latency_ms


@neighbour(ends_sessions=True)
def node_that_reconnects_in_a_loop(cluster, links):
    for _ in range(FAULT_MS // 1_000):
        cluster.at("x", lambda: zc.disconnect(cluster.full_name("a")))
        cluster.run_ms(1_000)


def flood(cluster, send, *, in_plain_task):
    """Call ``send`` on the node a up to 1,000 times a second, and retry if it is refused."""

    async def repeat():
        while True:
            with suppress(zc.LinkBusy):
                for _ in range(20):
                    send()
            await asyncio.sleep(0.02)

    async def for_a_while():
        with suppress(TimeoutError):
            async with asyncio.timeout(FAULT_MS / 1000):
                await (asyncio.create_task(repeat()) if in_plain_task else repeat())

    cluster.run_on("a", for_a_while, FAULT_MS + 10_000)


@neighbour(is_logged=False)
def process_that_floods_the_link_to_the_bystander(cluster, links):
    links.bytes_per_s["b"] = 12e6
    flood(cluster, lambda: zc.send(("nobody", cluster.full_name("b")), FLOOD), in_plain_task=False)


@neighbour()
def plain_task_that_floods_another_link(cluster, links):
    links.bytes_per_s["x"] = 6e6
    flood(cluster, lambda: zc.send(("nobody", cluster.full_name("x")), FLOOD), in_plain_task=True)
    del links.bytes_per_s["x"]


@neighbour(is_logged=False)
def publisher_that_floods_all_links(cluster, links):
    links.bytes_per_s.update(b=12e6, x=12e6)
    flood(cluster, lambda: noise.broadcast("noise", FLOOD), in_plain_task=False)


@neighbour(is_logged=False)
def large_replica_that_joins(cluster, links):
    async def fill():
        await zc.Supervisor.start_link([archive])
        for number in range(400):
            await archive.register(number, value=FLOOD)
        await zc.forever()

    async def join():
        await zc.Supervisor.start_link([archive])
        await zc.forever()

    links.bytes_per_s["b"] = 12e6
    cluster.spawn("a", fill)
    cluster.run_ms(1_000)
    cluster.spawn("b", join)
    cluster.run_ms(FAULT_MS - 1_000)
    assert cluster.at("b", archive.count) == 400
