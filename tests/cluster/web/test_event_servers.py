"""Event streams on each real web server of docs/reference/event-streams.md, with the settings that it names."""

import importlib.util
import socket
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.node_process import await_text, free_port
from tests.support.web.browser import chromium, expect, open_page
from tests.support.web.browser_site import FOLLOW, GUIDE, WITHIN_S, Site

pytestmark = pytest.mark.cluster

# One application for each interface: /chats is FastAPI or Flask, and all other paths are Django.
APPLICATIONS = """
import asyncio, collections, functools, pathlib
import project
from chat import chats, cluster
from django.http import HttpResponse, StreamingHttpResponse
from django.urls import path
from zmqcluster.program import web_server
from zmqcluster.program import event_stream

event_stream.CHECK_S, web_server.GRACE_S_MIN, event_stream.AGE_S_MAX = 0.05, 0, 0.5

async def endless(key):
    try:
        yield "first"
        await asyncio.Event().wait()
    finally:
        print(f"stopped {key}", flush=True)  # in one write, because another thread may log a traceback now

def stream_wsgi(request, key):
    events = cluster.events(endless, key)
    return StreamingHttpResponse(events, headers=events.headers)

async def stream_asgi(request, key):
    events = await cluster.aevents(endless, key)
    return StreamingHttpResponse(events, headers=events.headers)

counts = collections.Counter()
page = pathlib.Path("page.html").read_text()

async def from_now(request, key):
    '''Append an item while the tab is not connected. A new tab starts after it.'''
    last = counts[key]
    counts[key] += 1
    await cluster.arun(chats[key].say.within(40), str(last))
    after = request.headers.get("Last-Event-ID") or request.GET.get("after") or last
    events = await cluster.aevents(chats[key].lines.follow, after=after)
    return StreamingHttpResponse(events, headers=events.headers)

project.urlpatterns += [path("stream_wsgi/<key>", stream_wsgi), path("stream_asgi/<key>", stream_asgi)]
project.urlpatterns += [path("now/<key>", from_now), path("", lambda request: HttpResponse(page))]

@functools.cache
def fastapi():
    from fastapi_app import StreamingResponse, app

    @app.get("/chats/stream/{key}")
    async def stream(key: str):
        events = await cluster.aevents(endless, key)
        return StreamingResponse(events, headers=events.headers)

    return app

@functools.cache
def flask():
    from flask_app import Response, app

    @app.get("/chats/stream/<key>")
    def stream(key):
        events = cluster.events(endless, key)
        return Response(events, headers=events.headers)

    return app

async def asgi(scope, receive, send):
    await (fastapi() if scope.get("path", "").startswith("/chats") else project.asgi)(scope, receive, send)

def wsgi(environ, start_response):
    return (flask() if environ["PATH_INFO"].startswith("/chats") else project.wsgi)(environ, start_response)
"""
PAGE = f"""<!doctype html><p id=out></p><script>{FOLLOW}
const shown = {{guide: [], plain: []}};
const show = (name, item) => {{
  shown[name].push(item);
  out.textContent = Object.values(shown).every((items) => items.length >= 3);
}};
follow("/now/guide", (item) => show("guide", item), () => show("guide", "reset"));
new EventSource("/now/plain").onmessage = (event) => show("plain", JSON.parse(event.data));
</script>"""


class Server(NamedTuple):
    command: str  # its last word names the interface
    setting: str = ""  # which ends a stream at a shutdown that is not visible
    is_visible: bool = False


# On asyncio's own loop, hypercorn waits for all connections before its timeout begins.
HYPERCORN_SETTING = "--graceful-timeout 1 --worker-class uvloop"
PATIENT = "--graceful-timeout 600"  # unless a setting follows, so that no default ends a stream
SERVERS = {
    "uvicorn": Server("uvicorn --port {} applications:asgi", is_visible=True),
    "gunicorn": Server("gunicorn --graceful-timeout 4 --threads 4 -b 127.0.0.1:{} applications:wsgi", is_visible=True),
    "gunicorn_asgi": Server(f"gunicorn {PATIENT} -k asgi -b 127.0.0.1:{{}} applications:asgi", "--graceful-timeout 1"),
    "daphne": Server("daphne --port {} applications:asgi"),
    "hypercorn": Server(f"hypercorn {PATIENT} -b 127.0.0.1:{{}} applications:asgi", HYPERCORN_SETTING),
    "hypercorn_wsgi": Server("hypercorn -b 127.0.0.1:{} wsgi:applications:wsgi"),
    "granian": Server("granian --interface asgi --port {} applications:asgi", "--workers-kill-timeout 1"),
    "granian_wsgi": Server(
        "granian --interface wsgi --blocking-threads 4 --port {} applications:wsgi", "--workers-kill-timeout 1"
    ),
}


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with tempfile.TemporaryDirectory(prefix="zc-") as folder, ExitStack() as stack:
        site = Site(Path(folder), stack)
        (site.folder / "applications.py").write_text(APPLICATIONS, encoding="utf-8")
        (site.folder / "page.html").write_text(PAGE, encoding="utf-8")
        site.start_node()
        site.say("hello")
        yield site


def serve(site: Site, name: str, command: str) -> str:
    """Start a server, wait until it listens, and return its address."""
    port = free_port()
    process = site.start(name, "-m", *command.format(port).split(), HOME=str(site.folder))
    for _ in range(WITHIN_S * 20):
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return f"http://127.0.0.1:{port}"
        assert process.poll() is None, site.log(name)
        time.sleep(0.05)
    raise AssertionError(f"{name} does not listen:\n{site.log(name)}")


def check_log(site: Site, url: str, server: Server) -> None:
    """A response that cannot see the shutdown ends by itself, and the next one continues after its item."""
    if server.is_visible:
        assert site.first_lines(url, 22)[2:] == [":"] * 20  # for twice the maximum age
        return
    data, position, *ending = (line for line in site.http.get(url).text.splitlines() if line not in ("", ":"))
    assert data == 'data: "hello"'
    assert ending == ["event: resume", "data: null", position, "retry: 500"]
    resumed = site.http.get(url, headers={"Last-Event-ID": position.removeprefix("id: ")})
    assert [line for line in resumed.text.splitlines() if line not in ("", ":")] == ending


@pytest.mark.parametrize("name", SERVERS)
@pytest.mark.always
def test_events_arrive_and_let_the_server_stop(site: Site, name: str) -> None:
    server = SERVERS[name]
    if name == "gunicorn_asgi" and importlib.util.find_spec("gunicorn.workers.gasgi") is None:
        pytest.skip("this gunicorn has no ASGI worker")
    assert all(f"`{option}" in GUIDE for option in server.setting.split()[::2])
    has_setting = "uvloop" not in server.setting or importlib.util.find_spec("uvloop") is not None
    address = serve(site, name, f"{server.command} {server.setting}" if has_setting else server.command)
    interface = server.command[-4:]
    other_interface = "wsgi" if interface == "asgi" else "asgi"

    check_log(site, f"{address}/{interface}/a", server)
    check_log(site, f"{address}/chats/a", server)
    assert site.status(f"{address}/{other_interface}/a") == 500
    await_text(site.folder / f"{name}.log", f"events needs {'a WSGI' if interface == 'asgi' else 'an ASGI'} server")

    stream = f"{address}/stream_{interface}"
    for key, url in {"django": stream, "other": f"{address}/chats/stream"}.items():
        if name == "hypercorn_wsgi":
            assert site.status(f"{url}/{key}") == 500
            await_text(site.folder / f"{name}.log", "events can only follow a Log there")
        else:
            assert site.first_lines(f"{url}/{key}", 1) == ['data: "first"']
        await_text(site.folder / f"{name}.log", f"stopped {key}")

    can_stop_stream = has_setting and name != "hypercorn_wsgi"
    with site.http.stream("GET", f"{stream}/open" if can_stop_stream else f"{address}/chats/a") as tab:
        assert tab.status_code == 200
        site.processes[name].terminate()
        site.processes[name].wait(WITHIN_S)
        if server.is_visible:
            assert tab.read().endswith(b'event: failed\ndata: "Shutdown"\n\n')
    assert "cannot see the shutdown" not in site.log(name)


def test_browser_resumes_a_log_also_before_its_first_item(site: Site) -> None:
    """Both the guide's function and a plain EventSource get the items that were appended between two responses."""
    with chromium() as browser:
        page = open_page(browser, serve(site, "for_browser", SERVERS["granian"].command)).page
        expect(page.locator("#out")).to_have_text("true", timeout=WITHIN_S * 1000)
        for items in page.evaluate("Object.values(shown)"):
            assert items == [str(number) for number in range(1, len(items) + 1)]
