"""Automatic node discovery, as with libcluster: nodes that know the names of all connect, and connect again.

python examples/from_elixir/10_node_discovery.py

``zc.Static`` is libcluster's ``Epmd`` strategy without epmd: the port is in the name, or 7100. These nodes are three OS
processes of one host. On three machines only their names differ.
"""

import socket
import subprocess
import sys

import zmqcluster as zc

Others = dict[str, subprocess.Popen[bytes]]


async def first_node(nodes: list[str], others: Others) -> None:
    zc.monitor_nodes()
    await zc.joined(min_nodes=2, timeout_s=30)
    print("connected:", *map(short, zc.nodes()))

    others[nodes[2]].kill()
    down = await zc.receive(zc.NodeDown)
    print("lost:", short(down.node))

    others[nodes[2]].wait()
    others[nodes[2]] = start(nodes[2], nodes)
    await zc.joined(min_nodes=2, timeout_s=30)
    print("connected:", *map(short, zc.nodes()))


async def other_node() -> None:
    await zc.forever()


def start(name: str, nodes: list[str]) -> subprocess.Popen[bytes]:
    """Start a node as an OS process."""
    return subprocess.Popen([sys.executable, __file__, name, *nodes])


def short(name: str) -> str:
    return name.partition("@")[0]


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


if __name__ == "__main__":
    if len(sys.argv) > 1:
        name, *nodes = sys.argv[1:]
        zc.run(other_node, name=name, cookie="secret_token", topologies=[zc.Static(nodes)])
    else:
        nodes = [f"donation{number}@127.0.0.1:{free_port()}" for number in (1, 2, 3)]
        others = {name: start(name, nodes) for name in nodes[1:]}
        try:
            zc.run(first_node, nodes, others, name=nodes[0], cookie="secret_token", topologies=[zc.Static(nodes)])
        finally:
            for each in others.values():
                each.kill()
                each.wait()

# Output:
# connected: donation2 donation3
# lost: donation3
# connected: donation2 donation3
