"""Time from the start of nodes until they are all connected, by the topology that lets them find each other.

    contender ── name, topology, number of nodes ──> process 1 ... process 10       a new node in each, all at once
              <── milliseconds until it has joined the others ──                    the last one counts
              ── stop ──>

The processes remain for all rounds, because the start of Python is not measured.
"""

from __future__ import annotations

import asyncio
import json
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from functools import partial
from typing import Any

from dns.asyncresolver import Resolver
from dns.message import from_wire, make_response
from dns.rcode import NXDOMAIN
from dns.rdatatype import A
from dns.rrset import from_text

import zmqcluster as zc
from benchmarks.harness.contender import Figures, serve
from benchmarks.harness.peer import free_ports

COOKIE = "of the benchmark alone"
NODES_MAX = 10
QUERY = "shop.test."
POLL_S = 1.0


class Nodes:
    """Processes that run a node each, again and again."""

    def __init__(self) -> None:
        command, pipe = [sys.executable, "-m", "benchmarks.cluster.join_ours", "nodes"], subprocess.PIPE
        self._processes = [subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) for _ in range(NODES_MAX)]

    def joined_ms(self, names: Sequence[str], topology: str, /, **options: Any) -> float:
        """Start nodes with these names at once; return how long it took until the last one had joined the others."""
        took_ms = self._ask([json.dumps([name, len(names), topology, options]) for name in names])
        stopped = self._ask(["stop"] * len(names))
        assert set(stopped) == {"stopped\n"}, stopped
        return max(map(float, took_ms))

    def _ask(self, lines: Sequence[str]) -> list[str]:
        """Send a line to each of the first processes; return their answers."""
        asked = self._processes[: len(lines)]
        for process, line in zip(asked, lines, strict=True):
            assert process.stdin is not None
            process.stdin.write(f"{line}\n")
            process.stdin.flush()
        return [process.stdout.readline() for process in asked if process.stdout is not None]

    def close(self) -> None:
        for process in self._processes:
            process.communicate()  # closes its input, which ends it


class NameServer(threading.Thread):
    """Has the addresses of ``hosts``, but not yet for the next ``empty_count`` queries."""

    def __init__(self, hosts: Sequence[str]) -> None:
        super().__init__(daemon=True)
        self.hosts, self.empty_count = hosts, 0
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind(("127.0.0.1", 0))
        self.port: int = self._socket.getsockname()[1]

    def run(self) -> None:
        while True:
            query, client = self._socket.recvfrom(1500)
            answer = make_response(from_wire(query))
            if self.empty_count:
                self.empty_count -= 1
                answer.set_rcode(NXDOMAIN)
            elif answer.question[0].rdtype == A:
                answer.answer.append(from_text(QUERY, 0, "IN", "A", *self.hosts))
            self._socket.sendto(answer.to_wire(), client)


def names_of(count: int) -> list[str]:
    return [f"n{number}@127.0.0.1:{port}" for number, port in enumerate(free_ports(count))]


def static(nodes: Nodes) -> Figures:
    names = names_of(3)
    return {"join.static_ms": nodes.joined_ms(names, "Static", names=names)}


def local(nodes: Nodes) -> Figures:
    with tempfile.TemporaryDirectory() as folder:
        return {"join.local_ms": nodes.joined_ms(names_of(3), "Local", run_dir=folder)}


def multicast(nodes: Nodes) -> Figures:
    return {"join.multicast_10_ms": nodes.joined_ms(names_of(NODES_MAX), "Multicast", port=free_ports(1)[0])}


def dns(nodes: Nodes, server: NameServer) -> Figures:
    """The first search of each node finds no record, as that of a new pod; so they meet after the second."""
    port = free_ports(1)[0]
    server.empty_count = 2 * len(server.hosts)  # A and AAAA
    names = [f"shop@{host}:{port}" for host in server.hosts]
    options = {"query": QUERY, "node_basename": "shop", "port": port, "interval_s": POLL_S, "resolver": server.port}
    return {"join.dns_after_poll_ms": nodes.joined_ms(names, "DNS", **options) - POLL_S * 1000}


def measure() -> None:
    nodes, server = Nodes(), NameServer(["127.0.0.2", "127.0.0.3", "127.0.0.4"])
    server.start()
    try:
        names = names_of(NODES_MAX)
        nodes.joined_ms(names, "Static", names=names)  # each process has imported everything then
        serve(
            {
                "join.static_ms": partial(static, nodes),
                "join.local_ms": partial(local, nodes),
                "join.multicast_10_ms": partial(multicast, nodes),
                "join.dns_after_poll_ms": partial(dns, nodes, server),
            }
        )
    finally:
        nodes.close()


# --- a process with nodes


def run_nodes() -> None:
    for line in sys.stdin:
        name, count, kind, options = json.loads(line)
        if port := options.get("resolver"):
            options["resolver"] = resolver = Resolver(configure=False)
            resolver.nameservers, resolver.port = ["127.0.0.1"], port
        topology = getattr(zc, kind)(**options)
        zc.run(join, time.monotonic(), count, name=name, cookie=COOKIE, topologies=[topology], services=())
        print("stopped", flush=True)


async def join(began_s: float, count: int) -> None:
    await zc.joined(count - 1, 30.0)
    print((time.monotonic() - began_s) * 1000, flush=True)
    await asyncio.to_thread(sys.stdin.readline)


if __name__ == "__main__":
    run_nodes() if sys.argv[1:] else measure()
