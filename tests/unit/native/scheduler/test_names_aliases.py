"""Registered names."""

import pytest

from tests.support.native.scheduler_network import Recorder, SchedulerNetwork
from zmqcluster.errors import AlreadyRegistered
from zmqcluster.exits import Kill


def test_name_of_an_exiting_process_then_it_is_free(network: SchedulerNetwork) -> None:
    node = network["a"]
    old, new = Recorder(node, name="name"), Recorder(node)
    with pytest.raises(AlreadyRegistered):
        node.register("name", new.pid)
    node.exit(old.pid, old.pid, Kill())
    assert node.whereis("name") is None
    assert node.registered() == []
    node.register("name", new.pid)
    network.turn()
    assert node.whereis("name") == new.pid
