"""Nodes and commands between regions whose packets take 300 ms."""

import os
import subprocess
import sys

from tests.support.cookie import COOKIE
from tests.support.netlab import Lab
from tests.support.node_process import ROOT

DELAY_MS = 300


def test_round_trip_of_600_ms_then_nodes_connect_and_ping_answers() -> None:
    with Lab(2) as lab:
        lab.set_faults("a", "b", delay_ms=DELAY_MS)
        a, b = (host.start_node(timing="wan") for host in lab)
        a.expect("up b")
        b.expect("up a")
        environment = os.environ | {
            "ZMQCLUSTER_RUN_DIR": str(lab.run_dir),
            "ZMQCLUSTER_COOKIE": COOKIE,
            "PYTHONPATH": str(ROOT),
        }
        command = [*lab["b"].prefix, sys.executable, "-m", "zmqcluster", "ping", lab["a"].node_name]
        ping = subprocess.run(command, env=environment, cwd=ROOT, capture_output=True, text=True, timeout=60)
        assert (ping.returncode, "answers in 6" in ping.stdout) == (0, True), ping
        assert "down" not in " ".join(a.lines + b.lines)
