"""Server-sent events of a stream, through both bodies. Real servers are in tests/cluster."""

import asyncio
import signal
import socket
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from functools import partial
from importlib.metadata import version
from pathlib import Path
from types import FunctionType, SimpleNamespace
from typing import Any

import flask
import httpx
import pytest
import uvicorn
from asgiref.sync import async_to_sync, sync_to_async
from fastapi import FastAPI
from fastapi.responses import StreamingResponse
from fastapi.testclient import TestClient
from gunicorn.arbiter import Arbiter
from gunicorn.config import Config
from gunicorn.workers.sync import SyncWorker

import zmqcluster as zc
from zmqcluster.program import event_stream, web_server
from zmqcluster.program.event_stream import END, HEARTBEAT, message, resume

Read = Callable[..., list[bytes]]


class Speaker(zc.GenServer):
    @zc.stream(raises=KeyError)
    async def say(self, *words: Any) -> AsyncIterator[Any]:
        for word in words:
            if word == "fail":
                raise KeyError("a secret")
            yield word


async def quiet(closed: threading.Event) -> AsyncIterator[int]:
    try:
        yield 1
        await asyncio.Event().wait()
    finally:
        closed.set()


@pytest.fixture
def background(monkeypatch: pytest.MonkeyPatch) -> Iterator[zc.Background]:
    monkeypatch.setattr(event_stream, "CHECK_S", 0.001)
    with zc.Background() as started:
        yield started


@pytest.fixture(params=["events", "aevents"])
def read(request: pytest.FixtureRequest, background: zc.Background) -> Read:
    speaker = background.run(Speaker.start)

    async def read_async(*words: Any) -> list[bytes]:
        return [chunk async for chunk in await background.aevents(speaker.say, *words) if chunk != HEARTBEAT]

    if request.param == "aevents":
        return lambda *words: asyncio.run(read_async(*words))
    return lambda *words: [chunk for chunk in background.events(speaker.say, *words) if chunk != HEARTBEAT]


def test_complete_stream_has_an_end(read: Read) -> None:
    assert read("a\n\nid: 1", (1, 2)) == [b'data: "a\\n\\nid: 1"\n\n', b"data: [1, 2]\n\n", END]
    assert read() == [END]


def test_error_before_the_first_item_is_raised(read: Read) -> None:
    with pytest.raises(KeyError):
        read("fail")


def test_later_error_is_an_event_without_its_text(read: Read, caplog: pytest.LogCaptureFixture) -> None:
    assert read(1, "fail") == [b"data: 1\n\n", b'event: failed\ndata: "KeyError"\n\n']
    assert "a secret" in caplog.text


@pytest.mark.parametrize("item", [b"bytes", float("nan")])
def test_item_without_json_is_refused(read: Read, item: object) -> None:
    with pytest.raises(zc.UsageError, match="JSON"):
        read(item)


def test_dataclass_keeps_its_cents() -> None:
    @dataclass
    class Gift:
        amount: Decimal
        day: date

    assert message(timedelta(minutes=1)) == b"data: 60.0\n\n"
    assert message(Gift(Decimal("0.10"), date(2020, 1, 2))) == b'data: {"amount": "0.10", "day": "2020-01-02"}\n\n'


def test_slow_source_begins_with_a_heartbeat(background: zc.Background, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_stream, "BEGIN_S_MAX", 0)
    ready = asyncio.Event()

    async def slow() -> AsyncIterator[bool]:
        yield await ready.wait()

    chunks = iter(background.events(slow))
    assert [next(chunks), next(chunks)] == [HEARTBEAT] * 2
    background.run(ready.set)
    assert [chunk for chunk in chunks if chunk != HEARTBEAT] == [b"data: true\n\n", END]


def test_body_that_is_dropped_unread_stops_its_source(background: zc.Background) -> None:
    background.events(quiet, closed := threading.Event())
    assert closed.wait(30)


def test_cancelled_response_stops_its_source(background: zc.Background) -> None:
    closed = threading.Event()

    async def send(body: event_stream.AsyncEvents) -> list[bytes]:
        return [chunk async for chunk in body]

    async def close_tab() -> None:
        body = await background.aevents(quiet, closed)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(send(body), 0.01)
        assert await asyncio.to_thread(closed.wait, 30)

    asyncio.run(close_tab())


@pytest.mark.parametrize(
    ("library", "timeout_s", "grace_s"),
    [("uvicorn", None, 5), ("uvicorn", 2, 5), ("uvicorn", 60, 57), ("gunicorn", 30, 27)],
)
def test_stream_fails_shortly_before_the_timeout_of_a_shutdown(background, monkeypatch, library, timeout_s, grace_s):
    if library == "uvicorn":
        server = uvicorn.Server(uvicorn.Config("unused:app", log_config=None, timeout_graceful_shutdown=timeout_s))
    else:
        server = object.__new__(SyncWorker)
        server.alive, server.cfg = True, Config()
        assert server.cfg.graceful_timeout == timeout_s
    monkeypatch.setattr(signal, "getsignal", lambda _: server.handle_exit)
    monkeypatch.setattr(web_server, "time", clock := SimpleNamespace(monotonic=lambda: 0.0))

    async def read_through_shutdown() -> None:
        chunks = aiter(await background.aevents(quiet, threading.Event()))
        server.handle_exit(signal.SIGTERM, None)
        assert [await anext(chunks), await anext(chunks)] == [b"data: 1\n\n", HEARTBEAT]
        clock.monotonic = lambda: grace_s - 0.1
        assert await anext(chunks) == HEARTBEAT
        clock.monotonic = lambda: grace_s
        assert [await anext(chunks), await anext(chunks, None)] == [b'event: failed\ndata: "Shutdown"\n\n', None]

    asyncio.run(read_through_shutdown())


@pytest.mark.parametrize("protocol", ["h11", "auto"])
@pytest.mark.parametrize("has_middleware", [False, True])
def test_client_that_leaves_before_the_first_item_stops_its_source_only(monkeypatch, protocol, has_middleware):
    monkeypatch.setattr(event_stream, "CHECK_S", 0.001)
    monkeypatch.setattr(event_stream, "BEGIN_S_MAX", 600)
    started, stopped, is_free = asyncio.Queue(), asyncio.Queue(), asyncio.Event()
    app = FastAPI()
    if has_middleware:  # which runs the route in another task
        app.middleware("http")(lambda request, call_next: call_next(request))

    async def answer(name):
        try:
            started.put_nowait(name)
            yield await is_free.wait()
        finally:
            stopped.put_nowait(name)

    @app.get("/{name}")
    async def route(name: str):
        events = await zc.aevents(answer, name)
        return StreamingResponse(events, headers=events.headers)

    async def ask(listener, name):
        reader, writer = await asyncio.open_connection(*listener.getsockname())
        writer.write(f"GET /{name} HTTP/1.1\r\nHost: test\r\n\r\n".encode())
        assert await started.get() == name
        return reader, writer

    async def main(listener):
        server = uvicorn.Server(uvicorn.Config(app, log_config=None, http=protocol, ws="none"))
        async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
            tasks.create_task(server.serve([listener]))
            (patient, writer), (_, impatient) = await ask(listener, "patient"), await ask(listener, "impatient")
            impatient.close()
            assert await stopped.get() == "impatient"
            is_free.set()
            assert b"data: true" in await patient.readuntil(END)
            writer.close()
            server.should_exit = True

    with socket.create_server(("127.0.0.1", 0)) as listener:
        asyncio.run(main(listener))


async def test_heartbeat_follows_a_second_without_an_item(node):
    async def slower_and_slower():
        for pause_s in (0, 0.7, 0.7, 0.7, 2.5):
            await asyncio.sleep(pause_s)
            yield 1

    chunks = [chunk async for chunk in await zc.aevents(slower_and_slower)]
    assert chunks == [*[message(1)] * 4, HEARTBEAT, HEARTBEAT, message(1), END]


def test_plain_view_is_refused_under_asgi_only(background: zc.Background) -> None:
    """With an async middleware, a WSGI request reaches its view through asgiref too."""
    view = sync_to_async(lambda: background.events(quiet, threading.Event()))

    def application(environ: object) -> event_stream.Events:
        return async_to_sync(view)()

    assert next(iter(application({}))) == b"data: 1\n\n"
    with pytest.raises(zc.UsageError, match="under ASGI, await aevents"):
        asyncio.run(view())


def change_server(library: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a server without its flag handle the signals."""
    server = object.__new__(uvicorn.Server if library == "uvicorn" else SyncWorker)
    monkeypatch.setattr(signal, "getsignal", lambda _: server.handle_exit)


@pytest.mark.parametrize("library", ["uvicorn", "gunicorn"])
def test_changed_flag_is_named(background: zc.Background, monkeypatch: pytest.MonkeyPatch, library: str) -> None:
    change_server(library, monkeypatch)
    with pytest.raises(zc.ConfigError, match=f"different in {library} {version(library)}"):
        asyncio.run(background.aevents(quiet, threading.Event()))


def as_code_of(module: str, function: Any) -> Any:
    return FunctionType(function.__code__, {"__name__": module})


def test_changed_frames_of_gunicorn_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    def handle_request(check: Callable[[], None], environ: object = None, renamed_body: object = None) -> None:
        check()

    changed = f"different in gunicorn {version('gunicorn')}"
    check = partial(web_server.check_wsgi_response, web_server.ServerShutdown())
    with pytest.raises(zc.ConfigError, match=changed):
        as_code_of("gunicorn.workers.sync", handle_request)(check, {}, [])
    monkeypatch.delattr(Arbiter, "setup")
    with pytest.raises(zc.ConfigError, match=changed):
        web_server.is_preloading()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports that the peer has closed")
def test_body_under_gunicorn_fails_when_its_reader_has_left() -> None:
    def handle_request(check: Callable[[], None], environ: object, respiter: object) -> None:
        check()

    read_body = as_code_of("gunicorn.workers.sync", handle_request)
    check = partial(web_server.check_wsgi_response, web_server.ServerShutdown())
    connection, reader = socket.socketpair()
    with connection:
        with reader:
            read_body(check, {"gunicorn.socket": connection}, [])
        with pytest.raises(BrokenPipeError, match="has closed its connection"):
            read_body(check, {"gunicorn.socket": connection}, [])


def test_uvicorn_without_its_handler_is_logged(background: zc.Background, caplog: pytest.LogCaptureFixture) -> None:
    web_server._warn_of_handler.cache_clear()
    serve = as_code_of("uvicorn.server", lambda run, view: run(view))
    for _ in range(2):
        serve(asyncio.run, background.aevents(quiet, threading.Event()))
    (warning,) = caplog.messages
    assert "graceful timeout" in warning and f"uvicorn {version('uvicorn')}" in warning


class SavedSpeaker(Speaker, durable="speakers_of_events"):
    name: str = ""


def test_routes_run_on_the_node_of_a_test(node: object) -> None:
    speakers = zc.Workers(SavedSpeaker)
    client = zc.client(speakers)
    asgi, wsgi = FastAPI(lifespan=client), flask.Flask(__name__)

    @asgi.get("/")
    async def awaited() -> StreamingResponse:
        events = await client.aevents(speakers["a"].say, 1)
        return StreamingResponse(events, headers=events.headers)

    @wsgi.get("/")
    def plain() -> flask.Response:
        events = client.events(speakers["a"].say, 1)
        return flask.Response(events, headers=events.headers)

    with TestClient(asgi) as web:
        assert web.get("/").content.replace(HEARTBEAT, b"") == b"data: 1\n\n" + END
    assert wsgi.test_client().get("/").data.replace(HEARTBEAT, b"") == b"data: 1\n\n" + END


class Room(zc.GenServer, durable="rooms_of_events"):
    lines: zc.Log[str]

    @zc.call
    def say(self, text: str) -> None:
        self.lines.append(text)


rooms = zc.Workers(Room)


def test_body_of_a_log_ends_in_the_virtual_time_of_a_test(node: zc.Node) -> None:
    client = zc.client(rooms)
    client.run(rooms["a"].say, "hello")
    first, *others = client.events(rooms["a"].lines.follow)
    assert first.startswith(b'data: "hello"\nid: ') and set(others) == {HEARTBEAT}
    assert len(others) == pytest.approx(event_stream.TEST_IDLE_S_MAX, abs=2)


async def test_plain_view_under_asgi_runs_in_a_test(node: zc.Node) -> None:
    """As with Django's AsyncClient."""
    client = zc.client(rooms)
    await client.arun(rooms["a"].say, "hello")
    chunks = await sync_to_async(lambda: list(client.events(rooms["a"].lines.follow)), thread_sensitive=False)()
    assert chunks[0].startswith(b'data: "hello"')


def test_generator_that_drops_all_items_has_reached_its_log(node: zc.Node) -> None:
    client = zc.client(rooms)
    client.run(rooms["a"].say, "")

    async def not_empty() -> AsyncIterator[str]:
        async for _, line in rooms["a"].lines.follow():
            if line:
                yield line

    chunks = client.events(not_empty)
    client.run(rooms["a"].say, "hello")
    assert [chunk for chunk in chunks if chunk != HEARTBEAT] == [b'data: "hello"\n\n']


class Tree(zc.Supervisor):
    children = [rooms]


@pytest.fixture
def aged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[zc.Background]:
    """A node whose responses are too old from their start. The room "a" has the lines "x" and "y"."""
    monkeypatch.setattr(event_stream, "CHECK_S", 0.001)
    monkeypatch.setattr(event_stream, "AGE_S_MAX", 0)
    with zc.Background(Tree, store=str(tmp_path / "rooms.db")) as started:
        started.run(rooms["a"].say, "x")
        started.run(rooms["a"].say, "y")
        yield started


def events_of(body: event_stream.Events) -> list[bytes]:
    return [chunk for chunk in body if chunk != HEARTBEAT]


def test_old_response_says_where_it_started(aged: zc.Background) -> None:
    async def nothing() -> AsyncIterator[object]:
        async for position, line in rooms["a"].lines.follow():
            if line == "never":
                yield position, line

    assert events_of(aged.events(rooms["a"].lines.follow, after=1)) == [resume("1")]
    assert events_of(aged.events(rooms["empty"].lines.follow)) == [resume("-1")]
    assert events_of(aged.events(nothing)) == [resume("-1")]


def test_old_response_sends_all_events_of_a_position(aged: zc.Background) -> None:
    """It also waits for a generator that is slower than the heartbeat."""
    may_continue = asyncio.Event()

    async def twice() -> AsyncIterator[object]:
        async for position, line in rooms["a"].lines.follow():
            yield position, line
            await may_continue.wait()
            yield position, line.upper()

    position, _ = next(aged.iterate(rooms["a"].lines.follow))
    chunks = iter(aged.events(twice))
    assert next(chunk for chunk in chunks if chunk != HEARTBEAT) == message((position, "x"))
    assert [next(chunks), next(chunks)] == [HEARTBEAT] * 2
    aged.run(may_continue.set)
    assert [chunk for chunk in chunks if chunk != HEARTBEAT] == [message((position, "X")), resume(str(position))]


async def without_positions() -> AsyncIterator[object]:
    async for _, line in rooms["a"].lines.follow():
        yield line


async def of_two_logs() -> AsyncIterator[object]:
    yield await anext(rooms["a"].lines.follow())
    yield await anext(rooms["a"].lines.follow())
    await anext(rooms["empty"].lines.follow())


@pytest.mark.parametrize("source", [without_positions, of_two_logs])
def test_source_that_cannot_resume_has_no_maximum_age(aged: zc.Background, source: Any) -> None:
    chunks = iter(aged.events(source))
    items = (chunk for chunk in chunks if chunk != HEARTBEAT)
    assert next(items).startswith(b"data: ") and next(items).startswith(b"data: ")
    assert [next(chunks) for _ in range(50)] == [HEARTBEAT] * 50


def test_log_needs_no_flag_of_its_server(aged: zc.Background, monkeypatch: pytest.MonkeyPatch) -> None:
    change_server("gunicorn", monkeypatch)
    assert events_of(aged.events(rooms["a"].lines.follow, after=1)) == [resume("1")]


async def test_route_without_a_client(node: zc.Node) -> None:
    app = FastAPI()

    @app.get("/")
    async def lines() -> StreamingResponse:
        events = await zc.aevents(rooms["a"].lines.follow)
        return StreamingResponse(events, headers=events.headers)

    async with zc.running(zc.Supervisor, [rooms]), httpx.AsyncClient(transport=httpx.ASGITransport(app)) as web:
        await rooms["a"].say("hello")
        assert (await web.get("http://test/")).text.startswith('data: "hello"\nid: ')
