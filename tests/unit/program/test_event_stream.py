"""Server-sent events of a stream, through both bodies. Logs and real servers are in test_browser_guide.py."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from typing import Any

import flask
import httpx
import pytest
import uvicorn
from fastapi import FastAPI
from fastapi.responses import StreamingResponse
from fastapi.testclient import TestClient

import zmqcluster as zc
from zmqcluster.program.event_stream import bodies, response
from zmqcluster.program.event_stream.encoding import END, HEARTBEAT, message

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
    monkeypatch.setattr(bodies, "CHECK_S", 0.001)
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
    monkeypatch.setattr(response, "BEGIN_S_MAX", 0)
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

    async def send(body: bodies.AsyncEvents) -> list[bytes]:
        return [chunk async for chunk in body]

    async def close_tab() -> None:
        body = await background.aevents(quiet, closed)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(send(body), 0.01)
        assert await asyncio.to_thread(closed.wait, 30)

    asyncio.run(close_tab())


def test_stream_fails_after_the_grace_of_a_shutdown(background: zc.Background, monkeypatch: pytest.MonkeyPatch) -> None:
    server = uvicorn.Server(uvicorn.Config("unused:app", log_config=None))
    monkeypatch.setattr(signal, "getsignal", lambda _: server.handle_exit)

    async def read_through_shutdown() -> None:
        chunks = aiter(await background.aevents(quiet, threading.Event()))
        server.handle_exit(signal.SIGTERM, None)
        assert [await anext(chunks), await anext(chunks)] == [b"data: 1\n\n", HEARTBEAT]
        monkeypatch.setattr(response, "GRACE_S", 0)
        assert [chunk async for chunk in chunks] == [b'event: failed\ndata: "Shutdown"\n\n']

    asyncio.run(read_through_shutdown())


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
    assert len(others) == pytest.approx(response.TEST_IDLE_S_MAX, abs=2)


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


async def test_route_without_a_client(node: zc.Node) -> None:
    app = FastAPI()

    @app.get("/")
    async def lines() -> StreamingResponse:
        events = await zc.aevents(rooms["a"].lines.follow)
        return StreamingResponse(events, headers=events.headers)

    async with zc.running(zc.Supervisor, [rooms]), httpx.AsyncClient(transport=httpx.ASGITransport(app)) as web:
        await rooms["a"].say("hello")
        assert (await web.get("http://test/")).text.startswith('data: "hello"\nid: ')
