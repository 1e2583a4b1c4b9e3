"""Three nodes under load while Patroni fails their database over: ``make test-failover``, which prints figures."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.durable.ledger_node import KIND, Report
from tests.support.netlab import Host, Lab
from tests.support.node_process import ROOT
from tests.support.postgres_server import sql
from tests.support.stores.patroni_cluster import PatroniCluster, missing_program

pytestmark = [
    pytest.mark.soak,
    pytest.mark.skipif(missing_program() is not None, reason=f"programs are missing: {missing_program()}"),
]

NODES = [f"n{number}@127.0.0.1:{7100 + number}" for number in range(3)]
LOAD_S = 3.0  # before the fault
RECOVERY_S_MAX = 5.0
LOOP_LAG_S_MAX = 1.0
FAULTS: dict[str, Callable[[PatroniCluster, Host], None]] = {
    "killed": lambda cluster, primary: cluster.send_signal(primary, signal.SIGKILL),
    "frozen": lambda cluster, primary: cluster.send_signal(primary, signal.SIGSTOP),
    "cut_off": lambda cluster, primary: cluster.lab.cut(primary.name, "abcd"),
    # The nodes still reach it, so it applies commits that its standby never gets.
    "cut_from_standby_and_etcd": lambda cluster, primary: cluster.lab.cut(primary.name, "bcd"),
}


@dataclass
class Outcome:
    acknowledged_count: int
    lost_count: int
    doubled_count: int
    wrong_replies: list[str]
    promotion_s: float  # from the fault
    recovery_s: float  # from the promotion until the last caller has had a reply
    loop_lag_s: float
    logs: str

    def __str__(self) -> str:
        return (
            f"{self.acknowledged_count} acknowledged, {self.lost_count} lost, {self.doubled_count} doubled; promoted "
            f"after {self.promotion_s:.1f} s, all callers served {self.recovery_s:.1f} s later; "
            f"longest lag of a loop {self.loop_lag_s * 1000:.0f} ms"
        )


@contextmanager
def running_cluster(*, is_synchronous: bool) -> Iterator[PatroniCluster]:
    with Lab(4) as lab, closing(PatroniCluster(lab, is_synchronous=is_synchronous)) as cluster:
        cluster.start()
        yield cluster


@contextmanager
def running_nodes(lab: Lab, url: str, folder: Path) -> Iterator[list[subprocess.Popen[str]]]:
    command = [*lab["a"].prefix, sys.executable, "-c", "from tests.support.durable.ledger_node import serve; serve()"]
    environment = os.environ | {"ZMQCLUSTER_RUN_DIR": str(lab.run_dir)}
    with ExitStack() as stack:
        nodes = []
        for name in NODES:
            node = subprocess.Popen(
                [*command, name, url, *NODES],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stack.enter_context((folder / f"{name}.log").open("w")),
                cwd=ROOT,
                env=environment,
                text=True,
            )
            nodes.append(stack.enter_context(node))
            stack.callback(node.kill)
        for node in nodes:
            assert node.stdout and node.stdout.readline() == "ready\n", logs_in(folder)
        yield nodes


def reports_of(nodes: list[subprocess.Popen[str]]) -> list[Report]:
    for node in nodes:
        assert node.stdin
        node.stdin.close()
    return [Report(**json.loads(node.stdout.readline())) for node in nodes if node.stdout]


def logs_in(folder: Path) -> str:
    return "".join(log.read_text() for log in sorted(folder.glob("*.log")))


def fail_over(cluster: PatroniCluster, fault: str, folder: Path, *, is_pooled: bool) -> Outcome:
    """Cause the fault under load, undo it after the failover, and compare the replies with the new primary's rows."""
    primary, standby = cluster.roles()
    with running_nodes(cluster.lab, cluster.url(is_pooled=is_pooled), folder) as nodes:
        time.sleep(LOAD_S)
        FAULTS[fault](cluster, primary)
        failed_s = time.monotonic()
        promoted_s = cluster.await_promotion(standby)
        time.sleep(RECOVERY_S_MAX)  # the nodes have to recover without the old primary
        cluster.heal(primary)
        reports = reports_of(nodes)
    rows = sql(cluster.socket_url(standby), f"SELECT name, state FROM zmqcluster_state WHERE kind = '{KIND}'")
    saved = {name: zc.decode(state)["counts"] for name, state in rows}
    counts = [
        (least, saved.get(key, {}).get(node, 0), most)
        for node, report in zip(NODES, reports, strict=True)
        for key, (least, most) in report.counts.items()
    ]
    callers = [replies_s for report in reports for replies_s in report.replies_s.values()]
    return Outcome(
        acknowledged_count=sum(map(len, callers)),
        lost_count=sum(max(0, least - found) for least, found, _ in counts),
        doubled_count=sum(max(0, found - most) for _, found, most in counts),
        wrong_replies=[wrong for report in reports for wrong in report.wrong_replies],
        promotion_s=promoted_s - failed_s,
        recovery_s=max(min(at_s for at_s in replies_s if at_s > promoted_s) for replies_s in callers) - promoted_s,
        loop_lag_s=max(report.loop_lag_s for report in reports),
        logs=logs_in(folder),
    )


@pytest.mark.parametrize("way", ["direct", "pgbouncer"])
@pytest.mark.parametrize("fault", FAULTS)
def test_each_acknowledged_change_counts_once_and_calls_resume(fault: str, way: str, tmp_path: Path) -> None:
    with running_cluster(is_synchronous=True) as cluster:
        outcome = fail_over(cluster, fault, tmp_path, is_pooled=way == "pgbouncer")
    print(f"\n{fault}, {way}: {outcome}")
    assert (outcome.lost_count, outcome.doubled_count, outcome.wrong_replies) == (0, 0, []), outcome.logs
    assert "gone back in time" not in outcome.logs
    assert outcome.recovery_s < RECOVERY_S_MAX, outcome.logs
    assert outcome.loop_lag_s < LOOP_LAG_S_MAX


def test_an_asynchronous_standby_loses_changes_and_the_nodes_log_it(tmp_path: Path) -> None:
    """It also shows that the comparison finds a loss."""
    with running_cluster(is_synchronous=False) as cluster:
        outcome = fail_over(cluster, "cut_from_standby_and_etcd", tmp_path, is_pooled=False)
    print(f"\nasynchronous standby: {outcome}")
    assert outcome.lost_count > 0 == outcome.doubled_count
    assert "gone back in time" in outcome.logs
