"""The demo: three OS processes, one of which is killed, and no donation is lost."""

import json
import os
import signal
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
HEADER = "id,donor,region,amount,currency\n"

pytestmark = pytest.mark.cluster


def run_demo(*arguments: str) -> subprocess.CompletedProcess[str]:
    with tempfile.TemporaryDirectory(prefix="zc-") as run_dir:  # the paths of pytest are too long for sockets
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "ZMQCLUSTER_RUN_DIR": run_dir}
        command = [sys.executable, "-m", "zmqcluster", "demo", *arguments]
        return subprocess.run(command, capture_output=True, text=True, env=environment, timeout=90)


def write_rows(path: Path, rows: list[str]) -> str:
    path.write_text(HEADER + "".join(f"{row}\n" for row in rows))
    return str(path)


def test_demo_processes_all_donations_and_reports_bad_rows(tmp_path: Path) -> None:
    rows = [f"{n},D-{n % 40},{('Europe', '')[n % 2]},{n}.10,{('EUR', 'AED')[n % 2]}" for n in range(1, 401)]
    rows.insert(100, "bad,D-1,r,ten,EUR")
    path = write_rows(tmp_path / "mine.csv", rows)
    ran = run_demo(path, "--rate", "0")
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert f"{path}:102: amount 'ten' is not a number; row skipped" in ran.stderr
    assert "kill -9" in ran.stdout and "kill to all workers back" in ran.stdout
    totals = [line.split() for line in ran.stdout.splitlines() if line.startswith(("AED", "EUR"))]
    # AED: 1.10 + 3.10 + ... + 399.10, EUR: 2.10 + 4.10 + ... + 400.10
    assert totals == [["AED", "40,020.00", "40,020.00", "equal"], ["EUR", "40,220.00", "40,220.00", "equal"]]
    assert [line.split() for line in ran.stdout.splitlines()[-4:-2]] == [
        ["Europe", "EUR", "40,220.00", "40,220.00", "equal"],
        ["general", "AED", "40,020.00", "40,020.00", "equal"],
    ]
    assert ran.stdout.splitlines()[-1] == "all 400 donations count once, and the totals are right to the cent"


def test_totals_of_a_dominant_donor_stay_in_the_named_store(tmp_path: Path) -> None:
    rows = [f"{number},{'anonymous' if number % 5 else 'D-1'},r,0.01,EUR" for number in range(5_000)]
    path, store = write_rows(tmp_path / "mine.csv", rows), str(tmp_path / "totals.db")
    ran = run_demo(path, "--rate", "0", "--store", store)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    command = [sys.executable, "-m", "zmqcluster", "states", "finance.donors", "--store", store]
    states = subprocess.run(command, capture_output=True, text=True, check=True, cwd=ROOT).stdout.splitlines()
    totals = {row["name"]: row["state"]["totals"] for row in map(json.loads, states)}
    assert totals == {"D-1": {"EUR": "10.00"}, "anonymous": {"EUR": "40.00"}}
    again = run_demo(path, "--store", store)
    assert again.returncode == 2 and "remove it, or name another file" in again.stderr


def test_demo_tells_the_address_of_its_dashboard(tmp_path: Path) -> None:
    path = write_rows(tmp_path / "mine.csv", [f"{number},D-{number},r,1,EUR" for number in range(100)])
    with tempfile.TemporaryDirectory(prefix="zc-") as run_dir:
        environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": run_dir}
        command = [sys.executable, "-m", "zmqcluster", "demo", path, "--rate", "1"]
        with subprocess.Popen(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True) as demo:
            assert demo.stdout is not None
            address = next(line.split()[-1] for line in demo.stdout if line.startswith("see the workers move: "))
            with pytest.raises(urllib.error.HTTPError, match="403") as refused:
                urllib.request.urlopen(address.partition("?")[0])
            refused.value.close()
            demo.send_signal(signal.SIGINT)
            demo.communicate(timeout=60)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (None, "No such file or directory"),
        (HEADER, "has no good row"),
    ],
)
def test_demo_with_an_unusable_file_then_exit_code_2_before_any_node_starts(
    tmp_path: Path, text: str | None, problem: str
) -> None:
    path = tmp_path / "mine.csv"
    if text is not None:
        path.write_text(text)
    ran = run_demo(str(path))
    assert ran.returncode == 2
    assert problem in ran.stderr and "started" not in ran.stdout
