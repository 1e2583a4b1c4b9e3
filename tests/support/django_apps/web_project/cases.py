"""The tests of a user of shop.py. They run in this order, beside a real node."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import django.test
import httpx
import pytest
import shop
from asgiref.sync import sync_to_async
from django.db import connection
from fastapi.testclient import TestClient
from shop import carts

import zmqcluster as zc

lifespans = pytest.mark.parametrize("lifespan", [shop.client, shop.with_client, shop.with_running])
backgrounds = pytest.mark.parametrize("background", [shop.client, shop.background])


def test_without_our_fixtures_the_real_store_is_refused():
    with pytest.raises(zc.UsageError, match="the program's real store"):
        shop.client.run(carts["ada"].add.within(30), "refused")


@pytest.fixture
def web(lifespan):
    with TestClient(shop.fastapi_app(lifespan)) as web:
        yield web


@lifespans
def test_plain_test(node, lifespan):
    with TestClient(shop.fastapi_app(lifespan)) as web:
        assert web.post("/add/tea?after_s=300").json() == ["tea"]
        assert web.post("/plain/jam").json() == ["tea", "jam"]
        with web.websocket_connect("/socket") as socket:
            socket.send_text("egg")
            assert socket.receive_json() == ["tea", "jam", "egg"]


@lifespans
async def test_async_test(node, lifespan):
    await shop.Shop.start_link()
    await carts["ada"].add("tea")
    with TestClient(shop.fastapi_app(lifespan)) as web:
        assert web.post("/add/jam").json() == ["tea", "jam"]
        assert web.post("/plain/egg").json() == ["tea", "jam", "egg"]
    assert len(await carts["ada"].add("ham")) == 4


@lifespans
def test_plain_test_of_a_cluster(cluster, lifespan):
    for name in cluster.names:
        cluster.spawn(name, shop.Shop)
    with TestClient(shop.fastapi_app(lifespan)) as web:
        assert web.post("/add/tea").json() == ["tea"]
        assert cluster.run_on("b", lambda: carts["ada"].add("jam")) == ["tea", "jam"]
        cluster.crash("b")
        cluster.run_ms(5_000)
        assert web.post("/plain/egg").json() == ["tea", "jam", "egg"]


@lifespans
async def test_fixture_that_comes_before_the_cluster(web, cluster):
    assert web.post("/add/tea").json() == ["tea"]
    assert await carts["ada"].add("jam") == ["tea", "jam"]


@pytest.mark.parametrize("lifespan", [shop.client])
async def test_workers_are_started_after_the_client(node, web):
    assert web.post("/add/tea").json() == ["tea"]
    await zc.Supervisor.start_link([carts])
    assert web.post("/add/jam").json() == ["tea", "jam"]


async def test_all_parts_are_started_before_the_client(node):
    parts = [carts, shop.news, zc.Groups("g"), zc.Presence("p"), zc.ClusterRegistry("r"), zc.Limit("l", running=1)]
    await zc.Supervisor.start_link(parts)
    async with zc.client(*parts):
        assert await carts["ada"].add("tea") == ["tea"]


async def test_client_without_a_lifespan(node):
    await shop.Shop.start_link()
    assert TestClient(shop.fastapi_app()).post("/add/tea").json() == ["tea"]


@lifespans
def test_requests_from_threads(node, web):
    with ThreadPoolExecutor(4) as pool:
        assert sorted(len(each.json()) for each in pool.map(web.post, ["/plain/tea"] * 4)) == [1, 2, 3, 4]


@pytest.mark.zmqcluster(within_s=10)
def test_request_that_hangs_fails(node):
    with pytest.raises(AssertionError, match=r"10 virtual seconds.*shorter"), TestClient(shop.fastapi_app()) as web:
        web.post("/add/tea?after_s=1000")


async def test_asgi_transport(node):
    await shop.Shop.start_link()
    async with httpx.AsyncClient(transport=httpx.ASGITransport(shop.fastapi_app()), base_url="http://test") as web:
        assert (await web.post("/add/tea")).json() == ["tea"]
        assert (await web.post("/plain/jam")).json() == ["tea", "jam"]


@backgrounds
def test_flask(node, background):
    web = shop.flask_app(background).test_client()
    assert web.post("/add/tea").json == ["tea"]
    assert web.get("/each").text == "tea"


@backgrounds
async def test_flask_in_an_async_test(cluster, background):
    assert shop.flask_app(background).test_client().post("/add/tea").json == ["tea"]
    assert await carts["ada"].add("jam") == ["tea", "jam"]


@pytest.mark.parametrize("view", ["plain", "async"])
def test_django(node, view):
    assert django.test.Client().post(f"/{view}/tea").json() == ["tea"]


@pytest.mark.parametrize("view", ["plain", "async"])
async def test_async_client_of_django(node, view):
    assert (await django.test.AsyncClient().post(f"/{view}/tea")).json() == ["tea"]


def test_async_view_after_an_async_test(node):
    """asgiref remembers the loop of that test, and uses it unless it refuses callbacks."""
    assert django.test.Client().post("/async/tea").json() == ["tea"]


def test_django_is_queried_from_the_node(node):
    def query():
        with connection.cursor() as cursor:
            return cursor.execute("select 1").fetchone()

    assert shop.client.run(sync_to_async(query)) == (1,)


def test_variables_of_the_application_do_not_hold(node):
    shop.load_dotenv()
    assert shop.client.run(carts["ada"].add, "tea") == ["tea"]


def test_copy_of_the_environment_does_not_hold(node):
    shop.load_dotenv()
    saved = dict(os.environ)
    with mock.patch.dict(os.environ, {**saved, "DEBUG": "1"}):
        assert shop.client.run(carts["ada"].add, "tea") == ["tea"]
    os.environ.clear()
    os.environ.update(saved)
    assert shop.client.run(carts["ada"].add, "jam") == ["tea", "jam"]


def test_change_in_a_copy_of_the_environment_holds(node, tmp_path):
    with mock.patch.dict(os.environ, {**os.environ, "ZMQCLUSTER_STORE": str(tmp_path / "own.db")}):
        assert "own.db" in shop.background.run(lambda: repr(zc.node().store))


@pytest.mark.parametrize("fixture", ["node", "cluster"])
def test_fixture_that_is_requested_by_name(request, fixture):
    request.getfixturevalue(fixture)
    assert shop.client.run(carts["ada"].add, "tea") == ["tea"]


@pytest.mark.parametrize("source", ["variable", "file"])
def test_store_of_the_test_holds(node, monkeypatch, tmp_path, source):
    monkeypatch.chdir(tmp_path)
    if source == "file":
        (tmp_path / "zmqcluster.toml").write_text('store = "own.db"')
    else:
        monkeypatch.setenv("ZMQCLUSTER_STORE", "own.db")
    with TestClient(shop.fastapi_app(shop.with_running)) as web:
        assert web.post("/add/tea").json() == ["tea"]
    with zc.Background(shop.Shop, store=str(tmp_path / "own.db")) as own:
        assert own.run(carts["ada"].add, "jam") == ["tea", "jam"]
    assert shop.background.run(carts["ada"].add, "egg") == ["tea", "jam", "egg"]


def test_store_of_the_test_lets_no_client_join(node, monkeypatch, tmp_path):
    monkeypatch.setenv("ZMQCLUSTER_STORE", str(tmp_path / "own.db"))
    with TestClient(shop.fastapi_app()) as web:
        assert web.post("/add/tea").json() == ["tea"]


def test_topologies_of_the_test_hold(node, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_TOPOLOGIES", "local")
    with TestClient(shop.fastapi_app()) as web:
        assert web.post("/add/wanted").json() == ["wanted"]


def test_variable_holds_also_with_the_value_of_the_shell(node, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_STORE", os.environ["ZMQCLUSTER_STORE"])
    assert "real.db" in shop.background.run(lambda: repr(zc.node().store))


class TestSharedSettings:
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def store(cls, tmp_path_factory):
        with pytest.MonkeyPatch.context() as patches:
            patches.setenv("ZMQCLUSTER_STORE", str(tmp_path_factory.mktemp("shared") / "own.db"))
            yield

    @pytest.mark.parametrize("count", [1, 2])
    def test_they_hold_in_each_test(self, node, count):
        assert shop.background.run(carts["ada"].add, "tea") == ["tea"] * count


def test_client_on_another_loop_is_refused(node):
    with pytest.raises(zc.UsageError, match="make the test `async def`"):
        asyncio.run(shop.client.__aenter__())


@pytest.fixture(scope="module")
def shared_error():
    with pytest.raises(zc.UsageError) as caught, TestClient(shop.fastapi_app()):
        pass
    return caught.value


def test_shared_fixture_is_refused(node, shared_error):
    assert "shared_error outlasts the node" in str(shared_error)


def test_nothing_else_has_reached_the_real_cluster(node, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_TOPOLOGIES", "local")
    assert shop.client.run(carts["ada"].add.within(30), "end") == ["wanted", "end"]
    assert shop.client.run(carts["warm"].add, "end") == ["end"]
