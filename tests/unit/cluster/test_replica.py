"""Invalid messages from a peer end its session and do not crash the replica."""

import logging
from typing import Any

import pytest

from zmqcluster.cluster.groups.handle import Groups
from zmqcluster.cluster.groups.presence import Presence
from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.replica import PeerMessage
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.cluster.supervisor.protocol.child_record import RUNNING, ChildRecord
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import ChildrenUpdate
from zmqcluster.core import encode
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.replication_messages import StreamHello, StreamSnapshot, ValuesUpdate
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import receive, self, send
from zmqcluster.testing.simulation import Simulation

names, groups, presence, workers = ClusterRegistry("n"), Groups("g"), Presence("p"), ClusterSupervisor("w")
CHILDREN = [names, groups, presence, workers]
SENT_COUNT = 10  # more than the restarts that a supervisor allows
JUNK: Any = 5
PID = Pid("a@10.0.0.1:7100", 1, 5)


async def main() -> None:
    await Supervisor.start_link(CHILDREN)
    groups.join("all")
    await names.register(str(self().node)[0], self())
    await receive(match=lambda _: False)


def snapshot(key: Any, pid: Any, value: Any = None, time: Any = 1) -> StreamSnapshot:
    return StreamSnapshot(PID, 1, 0, 1, [(key, pid, value, time, 0)])


@pytest.mark.parametrize(
    ("replica", "message"),
    [
        ("zmqcluster.registry:n", StreamHello(JUNK)),
        ("zmqcluster.registry:n", StreamSnapshot(JUNK, 1, 0, 1, [])),
        ("zmqcluster.registry:n", snapshot("key", JUNK)),
        ("zmqcluster.registry:n", snapshot("key", PID, time="1")),
        ("zmqcluster.registry:n", ValuesUpdate([("key", "1", "node", 1)])),
        ("zmqcluster.groups:g", snapshot(b"\xc1", PID)),
        ("zmqcluster.groups:g", snapshot(encode(("all", 5)), PID, "1")),
        ("zmqcluster.groups:g", snapshot(encode("no pair"), PID)),
        ("zmqcluster.presence:p", snapshot(encode(("topic", "key")), PID)),
        ("zmqcluster.supervisor:w", ChildrenUpdate(1, [JUNK])),
        ("zmqcluster.supervisor:w", ChildrenUpdate(1, [ChildRecord("x", 1, 0, 1, PID, 1, RUNNING, PID, None)])),
    ],
)
def test_replica_survives_repeated_invalid_messages_and_converges(
    replica: str, message: Any, caplog: pytest.LogCaptureFixture
) -> None:
    with Simulation(1, 3) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(1_000)
        b = simulation.node("b").scheduler
        pids = {name: b.whereis(name) for name in b.registered()}
        assert replica in pids
        invalid = PeerMessage(PID.node, message)
        for _ in range(SENT_COUNT):
            simulation.at("a", lambda: send((replica, simulation.full_name("b")), invalid))
            simulation.run_ms(100)
        assert {name: b.whereis(name) for name in b.registered()} == pids
        simulation.run_ms(5_000)
        assert simulation.at("b", names.count) == 3
        assert len(simulation.at("b", lambda: groups.get_members("all"))) == 3
    logged = [text for text in map(logging.LogRecord.getMessage, caplog.records) if "invalid message" in text]
    assert logged and all(f"{PID.node} sent an invalid message" in text for text in logged)
    assert all(text.rpartition(": ")[2].isidentifier() for text in logged)  # a type, and no values
