"""The dashboard names the sides of a cut network, if it reaches both."""

import os
import subprocess
import sys

from tests.support.cookie import COOKIE
from tests.support.netlab import Lab
from tests.support.node_process import ROOT


def test_a_cut_between_hosts_is_told_with_its_sides() -> None:
    with Lab(5) as lab:
        for name in "abcd":
            lab[name].start_node().ask("inspect")
        environment = os.environ | {
            "ZMQCLUSTER_RUN_DIR": str(lab.run_dir),
            "ZMQCLUSTER_COOKIE": COOKIE,
            "PYTHONPATH": str(ROOT),
        }
        command = [*lab["e"].prefix, sys.executable, "-m", "tests.support.web.dashboard_reader", lab["a"].node_name]
        with subprocess.Popen(command, env=environment, cwd=ROOT, stdout=subprocess.PIPE, text=True) as reader:
            assert reader.stdout is not None
            sentences = iter(reader.stdout)
            assert any(line.startswith("All is well: 4 nodes see each other") for line in sentences)
            lab.cut("ab", "cd")
            assert any("The network is partitioned: a b | c d" in line for line in sentences)
            lab.heal()
            assert any(line.startswith("All is well: 4 nodes see each other") for line in sentences)
            reader.kill()
