"""A real Prometheus scrapes a node, and evaluates the alerts of deploy/prometheus."""

import asyncio
import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

import zmqcluster as zc
from tests.support.http_body import http_body
from tests.support.node_process import free_name, free_port
from zmqcluster.runtime.overload import report_overload

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(
        not shutil.which("prometheus"), reason="Prometheus is not installed: apt-get install prometheus"
    ),
]

ALERTS = Path(__file__).parents[3] / "deploy" / "prometheus" / "alerts.yaml"
OF_COUNTERS = {"ZmqclusterChildrenRestart", "ZmqclusterPeersRejected", "ZmqclusterOverloaded"}
WITHIN_S = 45.0


class Prometheus:
    def __init__(self) -> None:
        self.address, self.target = (f"127.0.0.1:{free_port()}" for _ in range(2))

    def query(self, text: str) -> list[dict[str, str]]:
        """Return the labels of the series; none while it starts."""
        with suppress(OSError):
            answer = json.loads(http_body(f"http://{self.address}/api/v1/query?{urlencode({'query': text})}"))
            return [series["metric"] for series in answer["data"]["result"]]
        return []

    async def wait_for(self, text: str) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(WITHIN_S):
                while not await asyncio.to_thread(self.query, text):
                    await asyncio.sleep(0.1)
                return
        pytest.fail(f"Prometheus has no {text}")


@pytest.fixture
def prometheus(tmp_path: Path) -> Iterator[Prometheus]:
    server = Prometheus()
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "500ms"},
        "rule_files": [str(ALERTS)],
        "scrape_configs": [{"job_name": "shop", "static_configs": [{"targets": [server.target]}]}],
    }
    (tmp_path / "config.yml").write_text(json.dumps(config))
    options = ["--config.file=config.yml", "--storage.tsdb.path=data", f"--web.listen-address={server.address}"]
    with subprocess.Popen(["prometheus", *options, "--log.level=error"], cwd=tmp_path) as process:
        try:
            yield server
        finally:
            process.kill()


class Worker(zc.GenServer):
    @zc.call
    def ping(self) -> None:
        pass

    @zc.cast
    def crash(self) -> None:
        raise ZeroDivisionError


def test_the_first_burst_of_each_counter_raises_its_alert(prometheus: Prometheus) -> None:
    """A series that appears with its first events has no increase, so each must have been scraped at 0."""

    async def main() -> None:
        supervisor = await zc.DynamicSupervisor.start_link(max_restarts=1_000)
        workers: list[Any] = [await supervisor.start_child(Worker) for _ in range(30)]
        await Worker.at(workers[0]).ping()
        await prometheus.wait_for('zmqcluster_calls_total{method=~".*ping"}')
        for worker in workers:
            zc.exit(worker, zc.Kill())
        zc.node().counters["auth_failed"] += 30
        report_overload(zc.node().scheduler, "call_refused", "Worker")
        servers = zc.ClusterSupervisor("servers")
        await zc.Supervisor.start_link([servers])
        for number in range(3):
            (await servers.ensure(f"worker {number}", Worker, max_restarts=0)).crash()
        for alert in [*sorted(OF_COUNTERS), "ZmqclusterServerCrashes", "ZmqclusterServerDown"]:
            await prometheus.wait_for(f'ALERTS{{alertname="{alert}"}}')
        assert await asyncio.to_thread(prometheus.query, "prometheus_rule_evaluation_failures_total > 0") == []

    zc.run(main, name=free_name("shop"), cookie="c" * 24, health=prometheus.target, topologies=[])
