"""Whoever has no token, comes from another page or under another name sees nothing."""

import asyncio
import socket
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from starlette.responses import PlainTextResponse
from starlette.routing import Route
from starlette.testclient import TestClient

from zmqcluster.errors import ConfigError
from zmqcluster.tools.web.pages import page_app
from zmqcluster.tools.web.server import listen, private_app, serve

HOME = "http://127.0.0.1:8571"


@pytest.fixture
def browser(tmp_path: Path) -> TestClient:
    (tmp_path / "index.html").write_text("the page")
    page = page_app(tmp_path, [Route("/run", lambda _: PlainTextResponse("done"), methods=["POST"])])
    return TestClient(private_app(page, "secret", 8571), base_url=HOME)


@pytest.mark.parametrize("address", ["/", "/run", "/shared/element.js", "/?token=wrong", "/?token=", "/?token=sécret"])
def test_without_the_token_every_address_is_refused(browser: TestClient, address: str) -> None:
    answer = browser.get(address)
    assert answer.status_code == 403
    assert "command printed" in answer.text


def test_token_becomes_a_cookie_and_the_page_opens_without_it(browser: TestClient) -> None:
    answer = browser.get("/?token=secret")
    assert answer.headers["refresh"] == "0;url=./"
    assert {"HttpOnly", "SameSite=strict"} <= set(answer.headers["set-cookie"].split("; "))
    assert browser.get("/").text == "the page"
    assert browser.post("/run", headers={"origin": HOME}).text == "done"


def test_cookie_of_a_page_behind_https_is_never_sent_without(tmp_path: Path) -> None:
    browser = TestClient(private_app(page_app(tmp_path, []), "secret", 8571), base_url="https://localhost")
    assert "Secure" in browser.get("/?token=secret").headers["set-cookie"].split("; ")


def test_cookie_of_another_port_does_not_count(browser: TestClient) -> None:
    browser.get("/?token=secret")
    value = browser.cookies["zmqcluster-8571"]
    browser.cookies.clear()
    browser.cookies.set("zmqcluster-8572", value)
    assert browser.get("/").status_code == 403
    browser.cookies.set("zmqcluster-8571", value)
    assert browser.get("/").status_code == 200


@pytest.mark.parametrize("origin", ["http://127.0.0.1:9999", "http://example.org", "null"])
def test_request_of_a_page_of_another_server_is_refused(browser: TestClient, origin: str) -> None:
    browser.get("/?token=secret")
    assert browser.post("/run", headers={"origin": origin}).status_code == 403


def test_other_host_name_is_refused(browser: TestClient) -> None:
    browser.get("/?token=secret")
    assert browser.get("/", headers={"host": "rebound.example:8571"}).status_code == 400


def test_pages_may_load_nothing_from_elsewhere(browser: TestClient) -> None:
    browser.get("/?token=secret")
    for address in ("/", "/shared/style.css", "/missing"):
        policy = browser.get(address).headers["content-security-policy"]
        assert policy.startswith("default-src 'none'; script-src 'self'")
        assert "unsafe" not in policy


def test_taken_port_then_config_error_or_another_one_if_none_was_asked_for() -> None:
    with listen() as first, listen() as other:
        port = first.getsockname()[1]
        assert other.getsockname()[1] != port
        with pytest.raises(ConfigError, match=f"cannot listen at port {port}: .*; omit --port"):
            listen(port)


def test_a_server_without_connections_ends_its_loop_and_sleeps_until_the_next_one(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr("zmqcluster.tools.web.server.REST_S", 0.0)
    results: list[bool] = []
    ports: list[int] = []

    def connect(address: str) -> None:
        ports.append(urlsplit(address).port or 0)
        socket.create_connection(("127.0.0.1", ports[0])).close()

    def run(main: Callable[[], Coroutine[Any, Any, bool]]) -> bool:
        results.append(asyncio.run(main()))
        socket.create_connection(("127.0.0.1", ports[0])).close()
        return len(results) < 2

    serve(page_app(tmp_path, []), run, port=0, on_start=connect)
    assert results == [True, True]


def test_port_that_does_not_exist_then_config_error() -> None:
    with pytest.raises(ConfigError, match="from 1 to 65535, or 0 for a free one; not 70000"):
        listen(70_000)
