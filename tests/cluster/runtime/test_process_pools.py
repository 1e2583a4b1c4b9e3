"""Process pools whose children are not forked import the program again, and with it the line that starts the node."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.node_process import free_port
from tests.support.readme import ROOT

pytestmark = pytest.mark.cluster

PROGRAM = """
import asyncio, concurrent.futures, multiprocessing, sys
import zmqcluster as zc

def square(number):
    return number * number

async def main():
    with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context(sys.argv[1])) as pool:
        print(await asyncio.get_running_loop().run_in_executor(pool, square, 3))

{guard}zc.run(main, name=sys.argv[2])
"""


def ran(tmp_path: Path, kind: str, guard: str) -> subprocess.CompletedProcess[str]:
    (tmp_path / "program.py").write_text(PROGRAM.format(guard=guard), encoding="utf-8")
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "ZMQCLUSTER_RUN_DIR": str(tmp_path)}
    command = [sys.executable, str(tmp_path / "program.py"), kind, f"a@127.0.0.1:{free_port()}"]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize("kind", ["spawn", "forkserver"])
def test_program_without_a_main_guard_then_the_error_names_it(tmp_path: Path, kind: str) -> None:
    assert (
        "must not start the node again: start it below `if __name__ == '__main__':`" in ran(tmp_path, kind, "").stderr
    )


def test_program_with_a_main_guard_then_the_pool_works(tmp_path: Path) -> None:
    assert ran(tmp_path, "spawn", 'if __name__ == "__main__": ').stdout == "9\n"
