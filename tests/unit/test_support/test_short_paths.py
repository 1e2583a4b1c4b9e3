"""Temporary folders have room for the sockets of nodes, also under the long TMPDIR of macOS."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.plugins.durations import ROOT

TEST = """
import os, pathlib
from zmqcluster.network.transport.run_directory import GOSSIP_SUFFIX, socket_path

def test_one(tmp_path):
    pathlib.Path("folder").write_text(str(tmp_path.parent))
    for folder in (tmp_path, pathlib.Path(os.environ["TMPDIR"])):
        socket_path(folder / "run", "a@127.0.0.1", GOSSIP_SUFFIX)  # raises if the path is too long
    assert {passes}
"""


@pytest.mark.parametrize("passes", [True, False])
def test_long_tmpdir_is_replaced_and_only_a_failure_keeps_the_files(passes: bool, tmp_path: Path) -> None:
    long = tmp_path / ("x" * 60)
    long.mkdir()
    (tmp_path / "test_one.py").write_text(TEST.format(passes=passes))
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.plugins.short_paths"]
    variables = {"TMPDIR": str(long), "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    run = subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True)
    folder = Path((tmp_path / "folder").read_text())
    is_kept = folder.exists()
    shutil.rmtree(folder, ignore_errors=True)
    assert ("1 passed" if passes else "assert False") in run.stdout
    assert is_kept == (not passes)
