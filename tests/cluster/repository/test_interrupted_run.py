"""``make test`` leaves no server behind when it is interrupted or killed."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from signal import SIGINT, SIGKILL, SIGTERM, Signals

import pytest

from tests.support.node_process import ROOT

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(sys.platform != "linux" or not shutil.which("make"), reason="needs make on Linux"),
]

WITHIN_S = 60
# The server detaches itself, as PostgreSQL does. It inherits the output of the run, which thus ends only with it.
HANGING_TEST = """
import json, os, signal, subprocess, time

def test_hangs():
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a run in the background inherits SIG_IGN
    server_pid = subprocess.check_output("sleep 300 >&2 & echo $!", shell=True, start_new_session=True)
    print(json.dumps({"server": int(server_pid), "pytest": os.getpid(), "group": -os.getpgrp()}), flush=True)
    for _ in range(3000):  # Python handles a signal that arrives just before a sleep only after that sleep
        time.sleep(0.1)
"""
CASES = [(target, signal) for target in ("group", "pytest") for signal in (SIGINT, SIGTERM, SIGKILL)]
CASES += [("make", SIGTERM), ("make", SIGKILL)]  # after a SIGINT to it alone, make lets the run finish


def start_make(test_file: Path) -> subprocess.Popen[bytes]:
    """Run ``make test`` with this Python, and without a build."""
    arguments = f"-q -s -p xdist.plugin -p tests.support.plugins.selection -n0 {test_file}"
    python = os.path.relpath(sys.executable, ROOT)
    command = ["make", "-s", "test", "-o", ".venv/.built", "venv=.venv", f"python={python}", f"ARGS={arguments}"]
    environment = os.environ | {"MAKEFLAGS": "", "PYTEST_ADDOPTS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    pipe = subprocess.PIPE
    return subprocess.Popen(command, cwd=ROOT, env=environment, stdout=pipe, stderr=pipe, start_new_session=True)


@pytest.mark.parametrize(("target", "signal"), CASES)
def test_signal_ends_a_detached_server(tmp_path: Path, target: str, signal: Signals) -> None:
    (tmp_path / "test_hangs.py").write_text(HANGING_TEST)
    with start_make(tmp_path / "test_hangs.py") as make:
        try:
            pids = json.loads(make.stdout.readline()) | {"make": make.pid}
            assert pids["group"] == -make.pid  # so pytest gets Ctrl-C, and its debugger can read the terminal
            os.kill(pids[target], signal)
            make.communicate(timeout=WITHIN_S)
        finally:
            make.kill()
    assert make.returncode != 0
    assert not Path(f"/proc/{pids['server']}").exists()


@pytest.mark.parametrize("passes", [True, False])
def test_make_reports_the_result_of_the_tests(tmp_path: Path, passes: bool) -> None:
    (tmp_path / "test_one.py").write_text(f"def test_one(): assert {passes}")
    with start_make(tmp_path / "test_one.py") as make:
        output = make.communicate(timeout=WITHIN_S)
    assert (make.returncode == 0) == passes, output
