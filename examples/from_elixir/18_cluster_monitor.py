"""Best practice 4: monitor the cluster. A process logs the nodes that join and leave, with the reason.

python examples/from_elixir/18_cluster_monitor.py

A graceful shutdown needs no alert. The reason distinguishes it from a loss; Elixir gives reasons only on request.
"""

import zmqcluster as zc
from zmqcluster.testing import Simulation


class ClusterMonitor(zc.GenServer):
    def init(self) -> None:
        zc.monitor_nodes()

    def handle_info(self, message: object) -> None:
        match message:
            case zc.NodeUp(node):
                print("node joined:", node)
            case zc.NodeDown(node, "left"):
                print("node left:", node)
            case zc.NodeDown(node, reason):
                print("ALERT, node lost:", node, reason)


class Monitored(zc.Supervisor):
    children = [ClusterMonitor]


with Simulation(nodes=["node1", "node2", "node3", "node4"]) as cluster:
    cluster.start("node1", Monitored)
    for name in ("node2", "node3", "node4"):
        cluster.start(name)
        cluster.run_ms(1_000)
    cluster.stop("node2")  # SIGTERM
    cluster.run_ms(1_000)
    cluster.crash("node3")  # kill -9
    cluster.run_ms(5_000)
    cluster.cut({"node1"}, {"node4"})
    cluster.run_ms(5_000)

# Output:
# node joined: node2@10.0.0.2:7100
# node joined: node3@10.0.0.3:7100
# node joined: node4@10.0.0.4:7100
# node left: node2@10.0.0.2:7100
# ALERT, node lost: node3@10.0.0.3:7100 connection_closed
# ALERT, node lost: node4@10.0.0.4:7100 silence
