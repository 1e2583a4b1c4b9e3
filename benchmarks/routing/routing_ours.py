"""The rows ``routing.*``, between nodes that each have an OS process. benchmarks/README.md describes them."""

from __future__ import annotations

import json
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from math import ceil, inf
from subprocess import Popen
from typing import Any

from benchmarks.harness.contender import answer, scaled
from benchmarks.harness.fleet import Fleet, fleet
from benchmarks.harness.peer import free_ports, running_peer
from benchmarks.messages.loads import Requests, serve_rows
from zmqcluster.runtime.broadcasts.protocol.interest import LINGER_S


@dataclass(frozen=True)
class Shape:
    bursts_count: int
    burst_size: int
    pause_s: float


@dataclass(frozen=True)
class SlowLink:
    bytes_per_s: float = inf
    delay_s: float = 0.0


FLOOD = Shape(4, 2_500, 0.0)
SCALE = scaled(10_000) / 10_000  # less than 1 with BENCH_QUICK=1
ROUND_TRIP_S = 0.1


def tell(node: Popen[str], *request: object) -> None:
    print(json.dumps(request), file=node.stdin, flush=True)


def result_of(node: Popen[str]) -> Any:
    assert node.stdout is not None
    return json.loads(node.stdout.readline())


def ask(node: Popen[str], *request: object) -> Any:
    tell(node, *request)
    return result_of(node)


@contextmanager
def pair(link: SlowLink | None = None) -> Iterator[Fleet]:
    """Run a publisher and a subscriber, in that order. With ``link`` each is behind a proxy."""
    ports = free_ports(4)
    commands = {}
    with ExitStack() as stack:
        run_dir = tempfile.mkdtemp(prefix="zc-")  # the reaper removes it
        for number in range(2):
            port = own_port = ports.pop()
            if link is not None:
                own_port = ports.pop()
                run_dir = tempfile.mkdtemp(prefix="zc-")  # nodes that share one would bypass the proxy
                arguments = map(str, (port, own_port, link.bytes_per_s, link.delay_s))
                stack.enter_context(running_peer("benchmarks.routing.slow_link", *arguments))
            name = f"n{number}@127.0.0.1:{port}"
            environment = ["env", f"ZMQCLUSTER_RUN_DIR={run_dir}"]
            program = [sys.executable, "-m", "benchmarks.routing.node", name, f"127.0.0.1:{own_port}"]
            commands[name] = environment + program
        nodes = stack.enter_context(fleet(list(commands), commands.__getitem__))
        for node in nodes.processes:
            ask(node, "connect", nodes.names)
        yield nodes


def start_scope(nodes: Fleet) -> None:
    """Start a scope in which nobody has published yet."""
    scope = uuid.uuid4().hex[:8]
    for node in nodes.processes:
        ask(node, "start_scope", scope)
    ask(nodes.processes[1], "listen", "feed")


def transfer(nodes: Fleet, shape: Shape, bursts_count: int) -> None:
    publisher, subscriber = nodes.processes
    tell(subscriber, "read", bursts_count * shape.burst_size)
    ask(publisher, "publish", bursts_count, shape.burst_size, shape.pause_s)
    result_of(subscriber)


def age(requests: Requests) -> None:
    count = ceil(120 * SCALE)
    with pair(SlowLink(bytes_per_s=10e6 / 8)) as nodes:
        publisher, subscriber = nodes.processes
        for _ in requests:
            start_scope(nodes)
            tell(subscriber, "read_ages_s", count)
            ask(publisher, "publish_beside_video", count)
            ages_ms = [age_s * 1000 for age_s in result_of(subscriber)]
            answer({"routing.age_ms": max(ages_ms), "routing.age_later_ms": max(ages_ms[count // 2 :])})


def listeners(requests: Requests) -> None:
    for request in requests:
        with pair(SlowLink(delay_s=ROUND_TRIP_S / 2)) as nodes:
            start_scope(nodes)
            transfer(nodes, Shape(1, 1, 3 * ROUND_TRIP_S), 1)  # a listener waits only for nodes that have published
            round_trips = ask(nodes.processes[1], "enter_s", scaled(10_000)) / ROUND_TRIP_S
            assert round_trips >= 1, "the listeners have not waited for the publisher"
            answer({request: round_trips})


def cpu_of_flood_s(nodes: Fleet) -> float:
    before_s = nodes.cpu_s()
    for _ in range(ceil(50 * SCALE)):
        transfer(nodes, FLOOD, FLOOD.bursts_count)
    return nodes.cpu_s() - before_s


def subscriptions(requests: Requests) -> None:
    with pair() as quiet, pair() as changing:
        for nodes in (quiet, changing):
            start_scope(nodes)
            transfer(nodes, FLOOD, 1)
        ask(changing.processes[1], "subscribe_and_change", scaled(100_000))
        time.sleep(LINGER_S * SCALE)  # until filters are withdrawn as fast as they are added
        for request in requests:
            answer({request: cpu_of_flood_s(changing) / cpu_of_flood_s(quiet)})


if __name__ == "__main__":
    serve_rows({f"routing.{row.__name__}": row for row in (age, listeners, subscriptions)})
