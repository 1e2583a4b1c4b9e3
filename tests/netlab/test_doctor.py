"""``doctor`` between two hosts: it reports a cut as a firewall."""

import os
import subprocess
import sys

from tests.support.cookie import COOKIE
from tests.support.netlab import Host, Lab
from tests.support.node_process import ROOT

FIREWALL = 12


def doctor(host: Host, lab: Lab, target: str) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {
        "ZMQCLUSTER_RUN_DIR": str(lab.run_dir),
        "ZMQCLUSTER_COOKIE": COOKIE,
        "PYTHONPATH": str(ROOT),
    }
    command = [*host.prefix, sys.executable, "-m", "zmqcluster", "doctor", target]
    return subprocess.run(command, env=environment, cwd=ROOT, capture_output=True, text=True, timeout=60)


def test_doctor_without_a_cut_finds_nothing_and_with_one_a_firewall() -> None:
    with Lab(2) as lab:
        lab["b"].start_node(topology="")
        target = lab["b"].node_name
        connected = doctor(lab["a"], lab, target)
        assert connected.stdout.splitlines()[1].startswith("connected, "), connected
        lab.cut("a", "b")
        cut = doctor(lab["a"], lab, target)
        assert (cut.returncode, cut.stdout.splitlines()[-1].partition(".")[0]) == (FIREWALL, "cause: firewall"), cut
