"""On a busy host, the deadline of a handshake counts only time without progress."""

import pytest

import zmqcluster as zc
from zmqcluster.network.transport.memory.network import MemoryTransport
from zmqcluster.testing import Simulation

TIMING = zc.Timing.lan()


def time_to_failure_ms(hosts, *, others_succeed):
    """``b`` never answers the handshake of ``a``."""
    with Simulation(1, 3, hosts=hosts, timing=TIMING) as cluster:
        cluster.start("b")
        cluster.block("b")
        node = cluster.start("a")
        began_ms = cluster.loop.now_ms
        while node.last_problem(cluster.full_name("b")) is None:
            assert cluster.loop.now_ms - began_ms < 2 * TIMING.hung_ms
            if others_succeed:
                cluster.start("c")
            cluster.run_ms(1_000)
            if others_succeed:
                cluster.crash("c")
        return cluster.loop.now_ms - began_ms


@pytest.mark.parametrize(
    ("hosts", "others_succeed", "peer_turns", "expected_ms"),
    [
        (["abc"], True, True, TIMING.setup_ms + TIMING.hung_ms),
        (["abc"], False, True, TIMING.setup_ms),
        (["abc"], True, False, TIMING.setup_ms),
        ([], True, True, TIMING.setup_ms),
    ],
    ids=["busy host", "no progress", "blocked peer", "other host"],
)
def test_handshake_outlasts_its_deadline_on_a_busy_host(hosts, others_succeed, peer_turns, expected_ms, monkeypatch):
    if peer_turns:
        monkeypatch.setattr(MemoryTransport, "loop_lag_ms", lambda *_: 0)
    found_ms = time_to_failure_ms([list(each) for each in hosts], others_succeed=others_succeed)
    assert expected_ms <= found_ms <= expected_ms + 2_000
