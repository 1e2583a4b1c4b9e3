"""``bench`` on one host, with real programs. No figure is judged."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.command_line.launcher import living
from tests.support.node_process import ROOT
from tests.support.postgres_server import new_database, sql

QUICK = (sys.executable, "-m", "tests.support.command_line.quick_bench", "bench")
OBJECTS = "SELECT nspname FROM pg_namespace UNION SELECT relname FROM pg_class UNION SELECT proname FROM pg_proc"
FAULTY_PROGRAM = """
import sys
from zmqcluster.tools.bench import program, with_bus

program.SILENCE_S_MAX = 30.0 if '"is_sender": true' in sys.stdin.buffer.peek().decode() else 0.2
publish = with_bus.publish
with_bus.publish = lambda bus, bursts: publish(bus, ({burst} for burst in bursts))
program.main()
"""
WITH_FAULTY_PROGRAM = """
import runpy, types
from zmqcluster.tools.bench import measurement

measurement.program = types.ModuleType("faulty")
runpy.run_module("tests.support.command_line.quick_bench", run_name="__main__")
"""


@pytest.fixture(autouse=True)
def empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))


def bench(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*QUICK, *arguments], capture_output=True, text=True)


def results_of(*arguments: str) -> list[dict]:
    ended = bench(*arguments, "--json")
    assert ended.returncode == 0, ended.stderr
    return json.loads(ended.stdout)["results"]


def test_default_run_prints_three_tables_and_ignores_the_settings_of_a_node(monkeypatch) -> None:
    monkeypatch.setenv("ZMQCLUSTER_STORE", "real.db")
    monkeypatch.setenv("ZMQCLUSTER_NAME", "shop@127.0.0.1")
    ended = bench()
    assert ended.returncode == 0, ended.stderr
    tables = [table.splitlines() for table in ended.stdout.strip().split("\n\n")]
    assert [table[0].split(":")[0] for table in tables] == ["publish", "request", "stream"]
    assert [(table[1].split(), len(table)) for table in tables] == [(["zmqcluster", "pyzmq"], 6)] * 3
    assert "measuring stream with pyzmq" in ended.stderr
    assert os.listdir() == []


def test_long_messages_reach_several_subscribers_and_callers() -> None:
    published, requested = results_of("publish", "request", "--size", "70000", "--subscribers", "2", "--callers", "3")
    assert (published["subscribers_count"], requested["callers_count"], requested["size_bytes"]) == (2, 3, 70000)
    for result in published, requested:
        assert min(*result["zmqcluster"].values(), *result["pyzmq"].values()) > 0


@pytest.mark.parametrize(
    ("burst", "error"), [("burst[1:]", "messages were sent, but"), ("[0] * len(burst)", "with another value")]
)
def test_missing_or_changed_message_fails_the_command(burst: str, error: str) -> None:
    Path("faulty.py").write_text(FAULTY_PROGRAM.format(burst=burst))
    command = [sys.executable, "-c", WITH_FAULTY_PROGRAM, "bench", "publish"]
    ended = subprocess.run(command, capture_output=True, text=True)
    assert (ended.returncode, ended.stdout) == (1, "")
    assert error in ended.stderr


def test_queue_does_not_open_the_users_sqlite_file() -> None:
    Path("jobs.db").write_text("no database")
    [result] = results_of("queue", "--store", "jobs.db")
    assert result["zmqcluster"]["messages_count"] > 0 and "pyzmq" not in result
    assert os.listdir() == ["jobs.db"] and Path("jobs.db").read_text() == "no database"


def test_queue_leaves_nothing_in_postgres() -> None:
    url = new_database()
    before = set(sql(url, OBJECTS))
    results_of("queue", "--store", url)
    assert set(sql(url, OBJECTS)) == before


@pytest.mark.parametrize(("kind", "number"), [("sqlite", signal.SIGTERM), ("postgres", signal.SIGINT)])
def test_interrupted_command_leaves_no_store_and_no_program(kind: str, number: int) -> None:
    store = new_database() if kind == "postgres" else "jobs.db"

    def stored() -> set[object]:
        return set(sql(store, OBJECTS) if kind == "postgres" else Path().rglob("*"))

    before = stored()
    command = [sys.executable, "-m", "zmqcluster", "bench", "queue", "--store", store]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, start_new_session=True) as process:
        while len(stored() - before) < 2:  # the folder or schema, and something that the programs have put there
            assert process.poll() is None
            time.sleep(0.05)
        assert len(living([process.pid])) == 3
        os.killpg(process.pid, number)
        assert process.wait() == 130
    assert stored() == before
    assert living([process.pid]) == []
