"""The dashboard as a part of a web application that is a node itself."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.node_process import free_name

pytestmark = pytest.mark.cluster


def test_the_dashboard_in_an_application_asks_for_its_token() -> None:
    httpx, starlette = pytest.importorskip("httpx"), pytest.importorskip("starlette.applications")
    name = free_name("web")

    async def main() -> None:
        application = starlette.Starlette()
        application.mount("/cluster", zc.dashboard.app("secret"))
        application.mount("/open", zc.dashboard.app(token=None))
        async with (
            zc.running(name=name, cookie="any secret"),
            httpx.AsyncClient(transport=httpx.ASGITransport(application), base_url="http://shop.example") as client,
        ):
            assert (await client.get("/cluster/")).status_code == 403
            assert (await client.get("/cluster/?token=wrong")).status_code == 403
            assert "zmqcluster-dashboard" in (await client.get("/cluster/?token=secret")).cookies
            assert "What changed?" in (await client.get("/cluster/")).text
            assert "What changed?" in (await client.get("/open/")).text
            found = (await client.get("/open/node", params={"name": name})).json()
            assert "zmqcluster.inspector" in [process["name"] for process in found["processes"]]
            assert (await client.get("/open/node", params={"name": free_name("nobody")})).status_code == 503

    asyncio.run(main())
