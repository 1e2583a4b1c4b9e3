"""A simulated host: the clients of Buses find each other through a real run directory, and connect on need."""

from zmqcluster.network.discovery.local import Local
from zmqcluster.testing import Simulation


class HostSimulation(Simulation):
    """Its methods take the labels of the programs. The ``listeners`` are Buses that connect to everybody."""

    def __init__(self, seed, labels, run_dir, *, listeners=(), **options):
        self._names = {each: each if each in listeners else f"{each}-client-1-000000" for each in (*listeners, *labels)}
        self._run_dir = run_dir
        clients = [self._names[each] for each in labels]
        super().__init__(seed, list(listeners), clients=clients, hosts=[list(self._names.values())], **options)

    def _machine(self, name):
        return super()._machine(self._names.get(name, name))

    def _make(self, machine):
        node = super()._make(machine)
        node.topologies = (Local(self._run_dir),)
        node._become_node_of_bus()
        return node

    def crash(self, name):
        """The kernel releases the locks of a killed process, and its files stay."""
        (local,) = self.node(name).topologies
        for lock in local._entries._locks._locks.values():
            lock._close_in_child()
        local._entries._locks = None
        super().crash(name)

    def partners(self, name):
        return sorted(each.partition("@")[0].partition("-")[0] for each in self.node(name).connected_nodes())
