"""setup.py on other systems: it stops on Windows, and gives gcc's flags only to a compiler that takes them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

ON_WINDOWS = """
import runpy, sys, setuptools.command.build_ext, multiprocessing.process, concurrent.futures.thread
sys.platform = "win32"
runpy.run_path("setup.py")
"""
PRINT_OPTIMISATION = """
import runpy, sys, types, setuptools
setuptools.setup = lambda **settings: None
build = types.SimpleNamespace(compiler=types.SimpleNamespace(compiler_so=sys.argv[1:]))
print(*runpy.run_path("setup.py")["ParallelBuild"].optimisation(build))
"""
# As Apple's clang with the flags of python.org's Python.
CLANG = """
case "$*" in
    *-arch*-arch*" -E"*) echo "cannot use 'cpp-output' output with multiple -arch options" >&2; exit 1 ;;
    *-fno-tree-pta*) echo "unknown argument: '-fno-tree-pta'" >&2; exit 1 ;;
esac
"""


def run(code: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {name: value for name, value in os.environ.items() if name != "ZMQCLUSTER_BUILD"}
    command = [sys.executable, "-c", code, *arguments]
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)


def test_windows_gets_one_sentence_that_names_both_ways() -> None:
    ended = run(ON_WINDOWS)
    (sentence,) = ended.stderr.splitlines()
    assert ended.returncode == 1
    assert "WSL 2" in sentence and "gateway" in sentence


def test_clang_for_two_architectures_gets_none_of_the_flags_of_gcc() -> None:
    ended = run(PRINT_OPTIMISATION, "sh", "-c", CLANG, "clang", "-arch", "arm64", "-arch", "x86_64")
    assert ended.stdout.split() == ["-O2", "-Wno-unused-command-line-argument"], ended.stderr


@pytest.mark.skipif(sys.platform != "linux", reason="gcc may be another name of clang")
def test_gcc_takes_its_flags() -> None:
    """If it refused one, the build would still work, but take twice as long."""
    ended = run(PRINT_OPTIMISATION, "gcc")
    assert ended.stdout.split()[0] == "-O1", ended.stderr
