"""The benchmark of network cuts runs, with whichever peers are installed. No time is judged."""

import re
import subprocess
import sys

from tests.support.node_process import ROOT


def test_contenders_that_send_again_lose_nothing_in_a_short_cut() -> None:
    contenders = ["ours_replay", "pyzmq_unbounded", "zenoh_advanced", "nats_jetstream"]
    command = [sys.executable, "-m", "benchmarks.cuts", "--only", *contenders, "--cuts", "0.3", "--rates", "100"]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    losses = re.findall(r"(?m)^\| 100 \| .* \| ([\d,]+) lost.* s \|$", ended.stdout)
    assert losses == ["0"] * (len(contenders) - ended.stdout.count("is left out")), ended.stdout
    assert len(losses) >= 2
