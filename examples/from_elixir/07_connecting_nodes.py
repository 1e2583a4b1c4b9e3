"""Connecting nodes: two OS processes form a cluster, and one runs a function on the other.

python examples/from_elixir/07_connecting_nodes.py

Elixir sends any function to another node. Here a node runs only functions that it exports with ``@zc.remote``.
"""

import asyncio
import socket
import subprocess
import sys

import zmqcluster as zc

COOKIE = "secret_token"


@zc.remote
def report() -> None:
    print("running on", short(zc.node().name), flush=True)


async def node1() -> None:
    zc.monitor_nodes()
    await zc.receive(zc.NodeDown)  # until node2 has ended


async def node2(other: str) -> None:
    while not await zc.connect(other):
        await asyncio.sleep(0.1)  # until it has started
    print("nodes:", *map(short, zc.nodes()), flush=True)
    await zc.spawn_monitor_on(other, report)
    print("ended:", (await zc.receive(zc.Down)).reason, flush=True)


def short(name: str) -> str:
    return name.partition("@")[0]


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


if __name__ == "__main__":
    if len(sys.argv) > 1:
        zc.run(node1, name=sys.argv[1], cookie=COOKIE)
    else:
        names = [f"node{number}@127.0.0.1:{free_port()}" for number in (1, 2)]
        with subprocess.Popen([sys.executable, __file__, names[0]]):  # terminal 1
            zc.run(node2, names[0], name=names[1], cookie=COOKIE)  # terminal 2

# Output:
# nodes: node1
# running on node1
# ended: Normal()
