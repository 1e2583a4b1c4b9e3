"""Global process registry, as ``:global``: one process per name in the whole cluster, found on every node.

python examples/from_elixir/08_global_registry.py

``:global`` asks all connected nodes, so both halves of a partition accept a name. Here a majority of voters decides.
"""

import zmqcluster as zc
from zmqcluster.testing import Simulation

PROCESSORS = zc.StrongRegistry("processors", voters=[f"node{number}@10.0.0.{number}:7100" for number in (1, 2, 3)])


async def processor(node_name: str) -> None:
    await PROCESSORS.register("donation_processor")
    while True:
        match await zc.receive():
            case ("process", amount):
                print(f"[{node_name}] Processed: ${amount}, Zakat: ${amount * 0.025}")


def send_to_processor(amount: int) -> str:
    pid = PROCESSORS.whereis("donation_processor")
    if pid is None:
        return "not found"
    zc.send(pid, ("process", amount))
    return "ok"


async def register_second() -> str:
    try:
        await PROCESSORS.register("donation_processor")
    except zc.AlreadyRegistered:
        return "already registered"
    return "registered"


class Finance(zc.Supervisor):
    children = [PROCESSORS]


with Simulation(nodes=["node1", "node2", "node3"]) as cluster:
    for name in cluster.names:
        cluster.start(name, Finance)
    print("before:", cluster.at("node2", lambda: send_to_processor(1000)))
    cluster.spawn("node1", processor, "Node1")
    cluster.run_ms(3_000)  # voters that have just started wait until all earlier holders have ended
    print("node2:", cluster.at("node2", lambda: send_to_processor(1000)))
    cluster.run_ms(100)
    print("a second one on node3:", cluster.run_on("node3", register_second))

# Output:
# before: not found
# node2: ok
# [Node1] Processed: $1000, Zakat: $25.0
# a second one on node3: already registered
