"""The programs in released_programs/ pass on the last release too, which shows that they rely on released behaviour.

Before you change a behaviour, add the program that relies on it to that folder. Its files are ordinary tests of this
build. They use only public names, and import nothing from ``tests``, so that a release can run a copy of the folder.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.support.releases import OLD, needs_release

pytestmark = [pytest.mark.cluster, needs_release]

PROGRAMS = sorted(Path(__file__).with_name("released_programs").glob("test_*.py"))


@pytest.mark.parametrize("programs", PROGRAMS, ids=lambda path: path.stem)
def test_programs_pass_on_the_last_release(tmp_path, programs):
    shutil.copy(programs, tmp_path)
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "ZMQCLUSTER_"))}
    variables |= {"HOME": str(tmp_path), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [OLD, "-m", "pytest", "-q", "-p", "zmqcluster.testing.plugin", "-p", "no:cacheprovider", programs.name]
    with tempfile.TemporaryDirectory(dir="/tmp") as short_path:  # pytest's own paths can be too long for a socket
        command.append(f"--basetemp={short_path}")
        ran = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
