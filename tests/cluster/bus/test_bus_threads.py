"""A blocking Bus in eight threads, with and without the GIL."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.bus import bus_threads

pytestmark = pytest.mark.cluster

ROUNDS_COUNT = 3


@pytest.mark.parametrize("direct_ipc", ["false", "true"])
def test_eight_threads_get_whole_frames_in_order(tmp_path: Path, direct_ipc: str) -> None:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("ZMQCLUSTER_", "XDG_"))}
    environment.update(HOME=str(tmp_path), ZMQCLUSTER_RUN_DIR=str(tmp_path / "run"), ZMQCLUSTER_DIRECT_IPC=direct_ipc)
    with ExitStack() as stack:
        programs = []
        for names in (("a", "b"), ("b", "a")):
            command = [sys.executable, "-m", bus_threads.__name__, *names, str(ROUNDS_COUNT)]
            program = stack.enter_context(subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True))
            stack.callback(program.kill)
            programs.append(program)
        outcomes = [(program.communicate()[0], program.returncode) for program in programs]
    assert outcomes == [("done\n", 0)] * 2
