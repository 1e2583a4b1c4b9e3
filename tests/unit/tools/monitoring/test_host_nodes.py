"""The table of the nodes of this host."""

import json
import os
from dataclasses import replace
from pathlib import Path

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.name_lock import NameLock
from zmqcluster.network.transport.run_directory import RunDirectories
from zmqcluster.tools.monitoring.node_lists import HostRow, list_nodes, nodes_table
from zmqcluster.tools.monitoring.node_overview import Overview, PeerOverview

NAME = "orders@127.0.0.1:7101"


def announce(run_dir: Path, name: str) -> None:
    nodes = run_dir / "nodes"
    nodes.mkdir(mode=0o700, exist_ok=True)
    entry = {"name": name, "incarnation": 7, "pid": os.getpid(), "endpoints": ["ipc:///run/x.ipc"]}
    (nodes / f"{name}.json").write_text(json.dumps(entry))


@pytest.fixture
def run_dir(tmp_path: Path) -> Path:
    tmp_path.chmod(0o700)
    return tmp_path


def test_list_nodes_without_entries_is_empty(run_dir: Path) -> None:
    assert list_nodes(RunDirectories(run_dir)) == []


def test_list_nodes_when_a_name_is_locked_then_up_with_memory_and_age(run_dir: Path) -> None:
    announce(run_dir, NAME)
    lock = NameLock(run_dir / "nodes", NAME)
    lock.acquire()
    (row,) = list_nodes(RunDirectories(run_dir))
    lock.release()
    assert (row.node, row.pid, row.state, row.endpoints) == (NAME, os.getpid(), "up", ("ipc:///run/x.ipc",))
    if Path("/proc/self/stat").exists():
        assert row.memory_bytes is not None and row.memory_bytes > 1_000_000
        assert row.age_s is not None and row.age_s >= 0


def test_row_has_peers_and_workers_or_is_silent() -> None:
    row = HostRow("a@127.0.0.1", 12, "up", 1.0, 1, ())
    peers = (PeerOverview("b@127.0.0.1", "visible", "up", 1), PeerOverview("ls-7@127.0.0.1", "hidden", "up", 1))
    assert row.with_answer(Overview("a@127.0.0.1", 1, 5, 9, 42, peers)) == replace(row, peers=1, workers=42)
    assert row.with_answer(None).state == "silent"
    assert replace(row, state="stopped").with_answer(None).state == "stopped"


def test_list_nodes_when_a_name_is_not_locked_then_dead_without_memory_and_age(run_dir: Path) -> None:
    announce(run_dir, NAME)
    assert list_nodes(RunDirectories(run_dir)) == [
        HostRow(NAME, os.getpid(), "dead", None, None, ("ipc:///run/x.ipc",))
    ]


def test_list_nodes_sorts_by_name(run_dir: Path) -> None:
    for name in ("c@127.0.0.1", "a@127.0.0.1", "b@127.0.0.1"):
        announce(run_dir, name)
    assert [row.node for row in list_nodes(RunDirectories(run_dir))] == ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"]


def test_list_nodes_when_others_can_write_the_directory_then_config_error(run_dir: Path) -> None:
    run_dir.chmod(0o777)
    with pytest.raises(ConfigError, match="can be written by others"):
        list_nodes(RunDirectories(run_dir))


def test_nodes_table_aligns_columns_and_leaves_unknown_values_blank() -> None:
    rows = [
        HostRow("a@127.0.0.1:7101", 12, "up", 61.5, 12_340_000, ("ipc:///a.ipc", "tcp://127.0.0.1:7101"), 2, 1_500),
        HostRow("long-name@127.0.0.1:7102", 1234, "dead", None, None, ()),
        HostRow("old@127.0.0.1", 5, "up", 7_384.0, None, ()),
    ]
    assert nodes_table(rows) == [
        "NODE                      PID   STATE  PEERS  WORKERS  AGE     MEMORY   ENDPOINTS",
        "a@127.0.0.1:7101          12    up     2      1,500    1m 01s  12.3 MB  ipc:///a.ipc tcp://127.0.0.1:7101",
        "long-name@127.0.0.1:7102  1234  dead",
        "old@127.0.0.1             5     up                     2h 03m",
    ]
