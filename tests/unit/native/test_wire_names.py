"""The wire name of a class is the same whether its module is the main program or imported."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
JOBS = """
import multiprocessing, sys
from zmqcluster.native.wire_names import wire_name

class Job: pass

def print_name(): print(wire_name(Job), flush=True)

if __name__ == "__main__":
    print_name()
    if sys.argv[1:]:
        child = multiprocessing.get_context(sys.argv[1]).Process(target=print_name)
        child.start()
        child.join()
"""


def output_of(folder: Path, *arguments: str) -> list[str]:
    path = folder / "shop" / "jobs.py"
    path.parent.mkdir()
    path.write_text(JOBS, encoding="utf-8")
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    ran = subprocess.run([sys.executable, *arguments], cwd=folder, env=environment, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.splitlines()


@pytest.mark.parametrize(
    "arguments", [["-c", "import jobs; jobs.print_name()"], ["jobs.py"], ["jobs.py", "spawn"]], ids=str
)
def test_class_of_a_file_has_one_name_when_run_or_imported(arguments: list[str], tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text(JOBS, encoding="utf-8")
    assert set(output_of(tmp_path, *arguments)) == {"jobs:Job"}


def test_class_of_a_module_that_is_run_has_the_name_with_its_package(tmp_path: Path) -> None:
    assert output_of(tmp_path, "-m", "shop.jobs", "spawn") == ["shop.jobs:Job"] * 2


def test_class_that_cannot_be_imported_stays_in_main(tmp_path: Path) -> None:
    assert output_of(tmp_path, "-c", JOBS) == ["__main__:Job"]


def test_class_of_a_script_keeps_its_name_during_the_exit(tmp_path):
    script = tmp_path / "shop.py"
    script.write_text(
        "import atexit\n"
        "from zmqcluster.native.wire_names import wire_name\n"
        "class Cart: pass\n"
        "atexit.register(lambda: print(wire_name(Cart)))\n"
    )
    assert subprocess.check_output([sys.executable, script], text=True, timeout=60) == "shop:Cart\n"
