"""The runner of the benchmarks, on whichever Python and packages are here. No figure is judged."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path


def test_one_row_then_it_is_printed_with_its_baselines_and_the_floors_are_summed_up() -> None:
    command = [sys.executable, "-m", "benchmarks.run", "--only", "local.ping_pong", "--rounds", "1"]
    environment = {**os.environ, "BENCH_QUICK": "1"}
    ended = subprocess.run(command, cwd=Path(__file__).parents[2], env=environment, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    rows = [line for line in ended.stdout.splitlines() if line.startswith("local.ping_pong")]
    assert "asyncio_queue" in rows[0] and "bare_loop" in rows[-1]
    assert "of 2 floors hold" in ended.stdout
