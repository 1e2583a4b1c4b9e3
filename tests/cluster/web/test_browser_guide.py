"""The blocks of docs/integrations/browser.md on real uvicorn and gunicorn, and in a real browser behind a proxy."""

from __future__ import annotations

import json
import socket
import tempfile
import textwrap
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
import pytest

from tests.support.node_process import await_text
from tests.support.readme import ROOT
from tests.support.web.browser import chromium, expect, open_page
from tests.support.web.browser_site import FOLLOW, WITHIN_S, Site

pytestmark = pytest.mark.cluster

TEXT = "one\n\nevent: reset\r\nid: 7\rdata: <b>☕\u2028"
GUNICORN = "gunicorn --threads 4 --graceful-timeout 600 --bind fd://{}"
SERVERS = {
    "fastapi": "uvicorn --fd {} fastapi_app:app",
    "flask": f"{GUNICORN} flask_app:app",
    "django_asgi": "uvicorn --fd {} project:asgi",
    "django_wsgi": f"{GUNICORN} --preload project:wsgi",
}
PUBLISHER = """
import zmqcluster as zc

with zc.Bus("fleet") as bus:
    bus.publish("alert.door", "open", retain=True)
    bus.wait()
"""
ALARM = """
import os
import zmqcluster as zc

class Bell(zc.GenServer, durable="bells_without_requests"):
    name: str = ""

    @zc.call
    def arm(self) -> None:
        zc.set_alarm("ring", 0.1)

    def handle_info(self, alarm):
        if "SERVER_SOFTWARE" not in os.environ:
            os._exit(0)  # the alarm stays due in the store
        print("rings in a child of", os.getppid(), flush=True)

bells = zc.Workers(Bell)

class Tower(zc.Supervisor):
    children = [bells]

tower = zc.Background(Tower, store="bells.db")
app = print  # gets no request
"""


@pytest.fixture
def site() -> Iterator[Site]:
    with tempfile.TemporaryDirectory(prefix="zc-") as folder, ExitStack() as stack:
        yield Site(Path(folder), stack)


def check_route(site: Site, name: str) -> None:
    url, logged = site.url(name), site.log(name)
    data, position, heartbeat = site.first_lines(url, 3)
    assert (json.loads(data.removeprefix("data: ")), heartbeat) == (TEXT, ":"), name
    position = position.removeprefix("id: ")
    assert site.first_lines(f"{url}?after=-1", 1, position) == site.first_lines(f"{url}?after={position}", 1) == [":"]
    assert site.first_lines(url, 1, "garbage") == site.first_lines(url, 1, "99") == ["event: reset"], name
    for _ in range(5):  # one more closed tab than threads
        assert site.first_lines(url, 1) == [data], name
    with site.http.stream("GET", url) as tab:
        assert tab.headers["Content-Type"] == "text/event-stream", name
        site.processes[name].terminate()
        site.processes[name].wait(WITHIN_S)
        assert b"\nevent:" not in tab.read(), name
    assert "Traceback" not in site.log(name).removeprefix(logged)


def check_naive_route(site: Site) -> None:
    url = site.url("naive", "naive")
    for _ in range(5):
        assert site.first_lines(url, 1) == ["0"]
    with site.http.stream("GET", url) as tab:
        site.processes["naive"].terminate()
        site.processes["naive"].wait(WITHIN_S)
        with pytest.raises(httpx.RemoteProtocolError):  # a download that was cut must not look complete
            tab.read()


def test_messages_of_a_bus_reach_the_tab(site: Site) -> None:
    site.serve("alerts", "uvicorn --fd {} alerts_app:app")
    with site.http.stream("GET", f"http://127.0.0.1:{site.ports['alerts']}/alerts") as tab:
        site.start("publisher", "-c", PUBLISHER)
        data = next(line for line in tab.raise_for_status().iter_lines() if line.startswith("data: "))
    assert json.loads(data.removeprefix("data: ")) == {"topic": "alert.door", "alert": "open", "missed": False}


def test_routes_refuse_resume_free_their_threads_and_shut_down(site: Site) -> None:
    """All servers run at once, because they mostly wait."""
    for name, command in {**SERVERS, "naive": SERVERS["django_wsgi"].replace("600", "9")}.items():
        site.serve(name, command)
    with ThreadPoolExecutor(5) as pool:
        urls = [*map(site.url, SERVERS), site.url("naive", "own")]
        assert list(pool.map(site.status, urls)) == [503] * 5
        site.start_node()
        site.say(TEXT)
        assert site.http.get(site.url("django_asgi", "wsgi")).status_code == 500  # the wrong view does not hang
        assert site.http.get(site.url("naive", "asgi")).status_code == 500
        await_text(site.folder / "django_asgi.log", "events needs a WSGI server")
        await_text(site.folder / "naive.log", "aevents needs an ASGI server")
        for check in [pool.submit(check_naive_route, site), *(pool.submit(check_route, site, n) for n in SERVERS)]:
            check.result()


def start_proxy(site: Site) -> str:
    """Serve a page, and forward its events; answer 502 while the web server is down. Return the address."""
    script = "const shown = []; follow('/chats/a', (text) => out.textContent = shown.push(text), () => shown.push(0))"

    class Proxy(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if not self.path.startswith("/chats"):
                page = f"<!doctype html><p id=out></p><script>{FOLLOW}{script}</script>"
                self.wfile.write(f"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n{page}".encode())
            elif site.processes["fastapi"].poll() is not None:
                self.send_error(502)
            else:
                with suppress(OSError), socket.create_connection(("127.0.0.1", site.ports["fastapi"])) as upstream:
                    upstream.sendall(f"GET {self.path} HTTP/1.1\r\nHost: site\r\nConnection: close\r\n\r\n".encode())
                    while chunk := upstream.recv(4096):
                        self.wfile.write(chunk)

    proxy = site.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Proxy))
    threading.Thread(target=proxy.serve_forever).start()
    site.stack.callback(proxy.shutdown)
    return f"http://127.0.0.1:{proxy.server_port}/"


def test_page_gets_each_item_once_through_a_restart_behind_a_proxy(site: Site) -> None:
    site.start_node()
    web = site.serve("fastapi", SERVERS["fastapi"])
    with chromium() as browser:
        site.say(TEXT)
        page = open_page(browser, start_proxy(site)).page
        expect(page.locator("#out")).to_have_text("1", timeout=WITHIN_S * 1000)
        with page.expect_response(lambda response: response.status == 502):
            web.terminate()
            web.wait(WITHIN_S)
        site.say("meanwhile")
        site.serve("fastapi", SERVERS["fastapi"])
        expect(page.locator("#out")).to_have_text("2", timeout=WITHIN_S * 1000)
        assert page.evaluate("shown") == [TEXT, "meanwhile"]


def test_example_has_the_script_of_the_guide() -> None:
    assert textwrap.indent(FOLLOW, "  ") in (ROOT / "examples/agent/static/index.html").read_text(encoding="utf-8")


@pytest.mark.parametrize("preload", ["", "--preload"])
def test_alarm_rings_without_a_request(site: Site, preload: str) -> None:
    (site.folder / "bell.py").write_text(ALARM + ("" if preload else "tower.start()"), encoding="utf-8")
    if preload:
        hook = "def post_worker_init(worker):\n    from bell import tower\n    tower.start()"
        (site.folder / "gunicorn.conf.py").write_text(hook, encoding="utf-8")
    assert site.start("arm", "-c", "from bell import *; tower.run(bells['a'].arm)").wait(WITHIN_S) == 0, site.log("arm")
    master = site.serve("web", f"{GUNICORN} {preload} bell:app")
    await_text(site.folder / "web.log", f"rings in a child of {master.pid}")
    assert "post_worker_init" not in site.log("web")


def test_start_before_the_fork_names_the_hook(site: Site) -> None:
    (site.folder / "bell.py").write_text(f"{ALARM}tower.start()", encoding="utf-8")
    site.serve("web", f"{GUNICORN} --preload bell:app")
    await_text(site.folder / "web.log", "post_worker_init")
