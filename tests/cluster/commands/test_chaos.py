"""Command ``chaos`` on real nodes, and the network cuts that it makes without root."""

import asyncio
import os
import re
from pathlib import Path
from typing import cast

import pytest

from tests.support.command_line.commands import command_host
from tests.support.loops import eventually, on_loop
from tests.support.nodes.socket_cluster import SocketCluster, Traffic, cluster
from tests.support.readme import ROOT
from zmqcluster.network.transport.zeromq.cuttable_transport import CutPeer, CuttableTransport
from zmqcluster.runtime.node import Node

__all__ = ["cluster"]

pytestmark = pytest.mark.cluster


def test_cluster_keeps_its_promises_under_faults(tmp_path: Path) -> None:
    with command_host(tmp_path) as host:
        result = host.run("chaos", "--seed", "1", "--minutes", "0.1")
        assert (result.code, result.err) == (0, ""), result.out
        assert result.lines[0] == "3 nodes, seed 1"
        assert re.search(r"^faults      \d+ \w+", result.out, re.MULTILINE)
        assert re.search(r"^workers     [\d,]+, each once$", result.out, re.MULTILINE)
        assert re.search(r"^floods      [\d,]+ calls answered, [1-9][\d,]* refused", result.out, re.MULTILINE)


def test_documented_program_passes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page = (ROOT / "docs/operation/chaos.md").read_text("utf-8")
    (program,) = re.findall(r"```python program\n(.*?)```", page, re.DOTALL)
    (tmp_path / "carts_of_a_shop.py").write_text(program, encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)  # as PYTHONPATH, for the command, which runs in this process
    with command_host(tmp_path) as host:
        app = ("--app", "carts_of_a_shop:Shop", "--load", "carts_of_a_shop:load")
        path = f"{ROOT}{os.pathsep}{tmp_path}"
        result = host.run("chaos", "--minutes", "0.01", "--only", "kill", *app, PYTHONPATH=path)
        assert (result.code, result.err) == (0, ""), result.out
        assert "workers     24, each once" in result.lines


def test_node_that_ends_by_itself_is_a_broken_promise_and_its_log_is_kept(tmp_path: Path) -> None:
    with command_host(tmp_path) as host:
        result = host.run("chaos", "--nodes", "2", "--seed", "7", "--app", "tests.support.command_line.shop:Missing")
        assert result.code == 1
        assert "exited unexpectedly during 'start'; exit code 1" in result.err
        found = re.search(r"the logs of the nodes are in (\S+); to reproduce the faults: --seed 7", result.err)
        assert found and "has no Missing" in "".join(log.read_text() for log in Path(found[1]).glob("*.log"))


def cut(cluster: SocketCluster, letters: str) -> None:
    """Cut the nodes of ``letters`` from each other, and heal all other cuts."""
    peers = {letter: CutPeer(node.name, node.endpoints) for letter, node in cluster.nodes.items()}
    for letter, node in cluster.nodes.items():
        lost = letters.replace(letter, "") if letter in letters else ""
        cast(CuttableTransport, node.transport).cut(peers[other] for other in lost)


@pytest.mark.parametrize("over_ipc", [False, True])
@on_loop
async def test_cut_nodes_give_each_other_up_and_meet_again(
    cluster: SocketCluster, over_ipc: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Node, "transport_type", CuttableTransport)
    a, b, c = [await cluster.start(letter, over_ipc=over_ipc, cookie="monster") for letter in "abc"]
    for peer in (b, c):
        assert await a.connect(peer.name)
    await eventually(lambda: len(b.nodes()) == 2)
    traffic = Traffic(a, b)
    cut(cluster, "ab")
    await asyncio.sleep(0.1)  # a blip that is shorter than any timeout
    cut(cluster, "")
    await traffic.end()
    assert cluster.events["a"] == ["up b", "up c"]
    cut(cluster, "ab")
    await eventually(lambda: a.nodes() == [c.name] == b.nodes(), value=lambda: cluster.events)
    cut(cluster, "")
    while not await a.connect(b.name):  # an attempt that began during the cut may have to end first
        pass


def test_workers_in_shards_lose_no_change(tmp_path: Path) -> None:
    with command_host(tmp_path) as host:
        result = host.run(
            "chaos", "--nodes", "2", "--seed", "15", "--minutes", "0.001", "--only", "kill", "--shards", "8"
        )
        assert (result.code, result.err) == (0, ""), result.out
        assert re.search(r"^shards      8, each once: \d on a, \d on b$", result.out, re.MULTILINE)
