"""Reading the stack of a thread that runs must not crash the interpreter."""

import subprocess
import sys

from tests.support.node_process import ROOT
from tests.support.repository.layers import sources


def test_finalizers_do_not_free_the_frames_that_are_read() -> None:
    command = [sys.executable, "-m", "tests.support.runtime.stack_reading"]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert (ran.returncode, ran.stdout, ran.stderr) == (0, "", "")


def test_no_other_module_reads_the_frames_of_threads() -> None:
    readers = [path for path, text in sources(ROOT).items() if "_current_frames" in text]
    assert readers == ["zmqcluster/runtime/introspection.py"]
