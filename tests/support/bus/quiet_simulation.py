"""A simulation in which some nodes are like those that a Bus starts."""

from zmqcluster.protocol.session.handshake import QUIET
from zmqcluster.testing import Simulation


class QuietSimulation(Simulation):
    """``of_buses`` are the short names of those nodes. Two of them are quiet peers if ``hosts`` groups them."""

    def __init__(self, *arguments, of_buses, **options):
        super().__init__(*arguments, **options)
        self._of_buses = {self.full_name(name) for name in of_buses}

    def _make(self, machine):
        node = super()._make(machine)
        if machine.full_name in self._of_buses:
            node.capabilities += (QUIET,)
        return node
