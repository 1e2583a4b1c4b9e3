"""A simulation in which some nodes are like those that a Bus starts."""

from zmqcluster.ids import NodeName
from zmqcluster.network.protocol.session.handshake import QUIET, Hello
from zmqcluster.runtime.connections import session_driver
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


def let_clients_use_ipc(monkeypatch):
    """As on a real host, a client's session is duplex only with a peer of another host."""
    as_seen_from = session_driver.as_seen_from

    def unchanged_on_one_host(endpoint, message, **options):
        is_local = isinstance(message, Hello) and f"//{NodeName(message.node.name).host}:" in endpoint
        return message if is_local else as_seen_from(endpoint, message, **options)

    def is_duplex(driver, endpoint):
        return driver.tunnels is not None and endpoint.startswith("tcp://") and not driver._transport.is_local(endpoint)

    monkeypatch.setattr(session_driver, "as_seen_from", unchanged_on_one_host)
    monkeypatch.setattr(session_driver.SessionDriver, "_is_duplex", is_duplex)
