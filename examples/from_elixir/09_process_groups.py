"""Process groups, as ``pg`` has them: the processors of a region on all nodes get the same message.

python examples/from_elixir/09_process_groups.py

A processor joins the group itself, and keeps running after a message; in the guide it is done after the first one.
"""

import zmqcluster as zc
from zmqcluster.testing import Simulation

PROCESSORS = zc.Groups("donation_processors")


async def processor(region: str) -> None:
    PROCESSORS.join(region)
    while True:
        match await zc.receive():
            case ("process", amount):
                print(f"[{region}] {zc.node().name.partition('@')[0]} processed: ${amount}")


class Node(zc.Supervisor):
    children = [PROCESSORS]


def broadcast_to_region(region: str, amount: int) -> int:
    return PROCESSORS.broadcast(region, ("process", amount))


with Simulation(nodes=["node1", "node2", "node3"]) as cluster:
    for name in cluster.names:
        cluster.start(name, Node)
    cluster.run_ms(1_000)
    cluster.spawn("node1", processor, "US-East")
    cluster.spawn("node2", processor, "US-East")
    cluster.spawn("node3", processor, "Europe")
    cluster.run_ms(100)

    print("sent to", cluster.at("node1", lambda: broadcast_to_region("US-East", 1000)))
    cluster.run_ms(100)
    cluster.crash("node2")
    cluster.run_ms(5_000)
    print("sent to", cluster.at("node1", lambda: broadcast_to_region("US-East", 500)))
    cluster.run_ms(100)

# Output:
# sent to 2
# [US-East] node1 processed: $1000
# [US-East] node2 processed: $1000
# sent to 1
# [US-East] node1 processed: $500
