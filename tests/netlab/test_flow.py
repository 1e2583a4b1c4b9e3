"""Flow control on a slow network: a large message delays others only a little."""

import json
import subprocess
import sys
from typing import Any

from tests.support.netlab import Lab
from tests.support.node_process import ROOT

PROGRAM = [sys.executable, "-m", "tests.support.nodes.flow_node"]
MBIT_S = 20.0
SIZE_BYTES = 8_000_000
AHEAD_BYTES_MAX = 750_000  # that a call of another process waits behind, on average; 300 ms at this rate


def send_bulk() -> dict[str, Any]:
    """Return the report of ``bulk`` in tests/support/nodes/flow_node.py.

    benchmarks/links/slow_network.py prints its times.
    """
    with Lab(2) as lab:
        a, b = lab["a"], lab["b"]
        lab.rate("b", MBIT_S)
        environment = {"ZMQCLUSTER_RUN_DIR": str(lab.run_dir), "PYTHONPATH": str(ROOT)}
        with subprocess.Popen(
            [*b.prefix, *PROGRAM, "serve", b.node_name],
            cwd=ROOT,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as serving:
            assert serving.stdout is not None and serving.stdin is not None
            assert serving.stdout.readline() == "ready\n"
            sending = subprocess.run(
                [*a.prefix, *PROGRAM, "bulk", a.node_name, b.node_name, str(SIZE_BYTES)],
                cwd=ROOT,
                env=environment,
                capture_output=True,
                text=True,
                timeout=60,
            )
            serving.stdin.close()
    assert sending.returncode == 0, sending.stderr
    return json.loads(sending.stdout)


def test_8_mb_over_20_mbit_s_are_overtaken_by_calls_without_nodedown() -> None:
    found = send_bulk()
    assert found["downs"] == []
    assert found["took_s"] > SIZE_BYTES * 8 / (MBIT_S * 1e6) * 0.9  # the limit of the rate was effective
    assert found["overtaking_count"] >= SIZE_BYTES / AHEAD_BYTES_MAX
