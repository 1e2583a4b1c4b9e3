"""``zc.client`` in this process, with nodes in others; and ``node --reload``."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient

import zmqcluster as zc
from tests.support.command_line.commands import CommandHost, command_host
from tests.support.durable.client_shop import baskets, news
from tests.support.node_process import await_text, free_name
from zmqcluster.program.client_options import client_options

pytestmark = pytest.mark.cluster

APP = "tests.support.durable.client_shop:children"


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CommandHost]:
    with command_host(tmp_path_factory.mktemp("c")) as host, pytest.MonkeyPatch.context() as patch:
        for name, value in host.environment(ZMQCLUSTER_STORE=str(host.run_dir / "shop.db")).items():
            patch.setenv(name, value)
        assert host.node("shop@127.0.0.1", "--local", "--app", APP).ready
        yield host


@pytest.mark.always
def test_fastapi_routes_call_workers_async_and_sync(shop: CommandHost) -> None:
    cluster = zc.client(baskets)
    app = FastAPI(lifespan=cluster)

    @app.get("/async")
    async def awaited() -> int:
        return await baskets["fastapi"].add(1)

    @app.get("/sync")
    def in_thread() -> int:
        return cluster.run(baskets["fastapi"].add.once("key"), 10)

    with TestClient(app) as web:
        assert [web.get(path).json() for path in ("/async", "/sync", "/sync", "/async")] == [1, 11, 11, 12]


def test_a_client_signals_finds_and_retries_a_job(shop: CommandHost) -> None:
    basket = baskets["job"]

    async def retry_all() -> list[bool]:
        return [await baskets[key].pay.retry(job.id) async for key, job in baskets.jobs(status="failed")]

    with zc.client(baskets) as cluster:
        job_id = cluster.run(basket.pay.start)
        assert [cluster.run(basket.pay.signal.once(event), "approval", 3) for event in "aab"] == [True, True, False]
        with pytest.raises(zc.JobFailed, match="too little"):
            cluster.run(basket.pay.result, job_id)
        cluster.run(basket.add, 10)
        assert cluster.run(retry_all) == [True]
        assert cluster.run(basket.pay.result, job_id) == 7
        assert cluster.run(basket.pay.retry, job_id) is False


def test_script_delivers_its_casts_letters_and_first_broadcast(shop: CommandHost) -> None:
    async def script() -> None:
        async with zc.client(baskets, news):
            news.broadcast("tips", 1)
            await baskets["script"].tip.enqueue(10)
            baskets["script"].tip(100)

    async def wait_for_all() -> None:
        async with asyncio.timeout(30):
            while await baskets["script"].add(0) != 111:
                await asyncio.sleep(0.01)

    with zc.client(baskets) as cluster:
        cluster.run(baskets["script"].subscribe)
    asyncio.run(script())
    with cluster:
        cluster.run(wait_for_all)
        assert list(cluster.iterate(baskets["script"].count, 3)) == [0, 1, 2]
        with pytest.raises(zc.UsageError, match=r"pass it, or its Workers, to zc\.client"):
            cluster.run(zc.ClusterRegistry("unlisted").whereis, "ada")
        with pytest.raises(zc.UsageError, match=r"PubSub\('unlisted'\) does not run on .*: pass it to zc\.client"):
            cluster.run(zc.PubSub("unlisted").broadcast, "news", 1)
        with pytest.raises(zc.UsageError, match=r"A ClusterSupervisor without Workers needs a node of zc\.run"):
            cluster.run(zc.ClusterSupervisor("unlisted").which_children)
        with pytest.raises(zc.UsageError, match=r"no limit 'unlisted' runs on .* to zc\.client"):
            cluster.run(zc.Limit("unlisted").status)


def test_wrapped_application_gets_a_lifespan(shop: CommandHost) -> None:
    async def without_lifespan(scope: Any, receive: Any, send: Any) -> None:
        assert scope["type"] == "http"
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": b"%d" % await cluster.arun(baskets["asgi"].add, 1)})

    cluster = zc.client(baskets)
    with TestClient(cluster.wrap(without_lifespan)) as web:
        assert web.get("/").json() == 1
    with pytest.raises(zc.ConfigError, match="timing"), TestClient(zc.client(timing=5).wrap(without_lifespan)):  # type: ignore[arg-type]
        pass


def test_client_of_a_static_list_reconnects_after_a_graceful_restart(shop: CommandHost) -> None:
    name, own = free_name("static"), {"ZMQCLUSTER_CLUSTER": "static"}
    with zc.client(baskets, cluster="static", topologies=[zc.Static([name])], timing=zc.Timing.local()) as cluster:
        for total in (1, 2):
            host = shop.node(name, "--app", "tests.support.durable.client_shop:baskets", **own)
            assert host.ready
            assert cluster.run(baskets["static"].add.within(25.0), 1) == total  # less than Timing.rejoin_ms
            assert host.stop() == 0
        with pytest.raises(zc.NoMember, match=r"no node that runs the workers.*manage\.py runnode"):
            cluster.run(baskets["static"].add.within(0.1), 1)


def test_settings_of_a_node_on_the_same_host_do_not_collide(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"NAME": "shop@[::1]:7100", "LISTEN": "127.0.0.1:7100", "STORE": "copies"}.items():
        monkeypatch.setenv(f"ZMQCLUSTER_{name}", value)
    first, second = client_options({})[0], client_options({})[0]
    assert first["name"] != second["name"]
    assert (str(first["name"]).partition("@")[2], first["store"]) == ("[::1]", None)


@pytest.mark.parametrize("part", [zc.Supervisor, zc.ClusterSupervisor("hosts"), [baskets], "baskets"])
def test_part_that_could_run_workers_is_refused(part: Any) -> None:
    with pytest.raises(zc.ConfigError, match=r"a client takes Workers, Limit.*ClusterSupervisor.*zc.client\(names\)"):
        zc.client(part)


PROGRAM = """
import zmqcluster as zc

async def main():
    print("{0} runs", flush=True)
    try:
        await zc.forever()
    finally:
        print("{0} has stopped", flush=True)
"""


def test_reload_restarts_gracefully_and_survives_a_syntax_error(tmp_path: Path) -> None:
    def save(text: str) -> None:
        (tmp_path / "new").write_text(text, encoding="utf-8")
        os.replace(tmp_path / "new", tmp_path / "program.py")

    save(PROGRAM.format("one"))
    log, environment = tmp_path / "log", CommandHost(tmp_path).environment()
    command = [sys.executable, "-m", "zmqcluster", "node", free_name("a"), "--app", "program:main", "--reload"]
    with log.open("wb") as out, subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=out, stderr=out) as run:
        try:
            await_text(log, "one runs")
            save("def (")
            for text in ("one has stopped", "SyntaxError", "it restarts when a file changes"):
                await_text(log, text)
            save(PROGRAM.format("two"))
            await_text(log, "two runs")
        finally:
            run.send_signal(signal.SIGKILL)
    await_text(log, "two has stopped")  # the node does not outlive the command
