"""A Bus in an ASGI application: ``wrap``, and sync consumers on the node of a test."""

import asyncio
from contextlib import asynccontextmanager

import pytest

import zmqcluster as zc

COMPLETE = ["lifespan.startup.complete", "lifespan.shutdown.complete"]


async def run_lifespan(application, on_reply) -> None:
    events = iter(["lifespan.startup", "lifespan.shutdown"])

    async def receive():
        return {"type": next(events)}

    async def send(reply):
        await on_reply(reply["type"])

    await application({"type": "lifespan"}, receive, send)


async def raises(scope, receive, send):
    raise ValueError("only HTTP")


async def returns(scope, receive, send):
    pass


async def takes_it_for_http(scope, receive, send):
    await receive()
    await send({"type": "http.response.start", "status": 200})


async def reads_a_body(scope, receive, send):
    (await receive())["body"].decode()


@pytest.mark.parametrize("application", [raises, returns, takes_it_for_http, reads_a_body])
async def test_wrapped_buses_are_closed_before_the_server_may_exit(node, application) -> None:
    blocking, asynchronous, observer = zc.Bus("f"), zc.AsyncBus("f"), zc.AsyncBus("f")
    counts = {}

    async def on_reply(reply):
        if not counts:
            await asyncio.to_thread(blocking.on, "n", print)
            await asynchronous.on("n", repr)
        counts[reply] = len(await observer.subscribers("n"))

    await run_lifespan(blocking.wrap(asynchronous.wrap(application)), on_reply)
    assert counts == dict(zip(COMPLETE, [2, 0], strict=True))


@pytest.mark.parametrize("phase", ["startup", "shutdown"])
async def test_failed_lifespan_of_the_application_reaches_the_server(node, phase) -> None:
    starlette = pytest.importorskip("starlette.applications")
    bus = zc.AsyncBus("f")
    replies = []

    @asynccontextmanager
    async def lifespan(app):
        if phase == "shutdown":
            yield
        await bus.publish("n", "it is still open")
        raise KeyError(phase)

    async def on_reply(reply):
        replies.append(reply)

    with pytest.raises(KeyError, match=phase):
        await run_lifespan(bus.wrap(starlette.Starlette(lifespan=lifespan)), on_reply)
    assert replies[-1] == f"lifespan.{phase}.failed"


async def test_sync_consumer_may_wait_for_the_loop_of_the_test(node) -> None:
    sync = pytest.importorskip("asgiref.sync")

    class AsInChannels(sync.SyncToAsync):
        def thread_handler(self, *arguments):
            return super().thread_handler(*arguments)

    to_browser = asyncio.Queue()
    await AsInChannels(lambda: sync.async_to_sync(to_browser.put)("hello"))()
    assert to_browser.get_nowait() == "hello"


async def test_client_runs_the_lifespan_of_the_application(node) -> None:
    events = []
    replies = []

    async def application(scope, receive, send):
        for _ in COMPLETE:
            events.append((await receive())["type"])
            await send({"type": f"{events[-1]}.complete"})

    async def on_reply(reply):
        replies.append(reply)

    await run_lifespan(zc.client(zc.PubSub("news")).wrap(application), on_reply)
    assert events == ["lifespan.startup", "lifespan.shutdown"]
    assert replies == COMPLETE
