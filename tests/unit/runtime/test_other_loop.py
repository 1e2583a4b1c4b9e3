"""Code on another event loop than its node: the error says so, and its ways out work."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest
from starlette.applications import Starlette
from starlette.testclient import TestClient

import zmqcluster as zc


class Counter(zc.GenServer):
    @zc.call
    def read(self) -> int:
        return 1


async def read() -> int:
    return await Counter.at("counter").read()


def test_node_of_a_fixture_with_a_loop_of_its_own() -> None:
    with asyncio.Runner() as of_fixture:
        stack = AsyncExitStack()
        of_fixture.run(stack.enter_async_context(zc.running()))
        of_fixture.run(start_counter())
        with pytest.raises(zc.NotInProcess, match=r"^a call needs a node on its own event loop, .* loop_scope="):
            asyncio.run(read())
        assert of_fixture.run(read()) == 1
        of_fixture.run(stack.aclose())


async def start_counter() -> None:
    await Counter.start(name="counter")


def test_node_in_the_thread_of_a_test_client() -> None:
    @asynccontextmanager
    async def lifespan(app: Starlette) -> AsyncIterator[None]:
        async with zc.running() as app.state.node:
            await start_counter()
            yield

    app = Starlette(lifespan=lifespan)
    client: Any
    with TestClient(app) as client:
        with pytest.raises(zc.NotInProcess, match=r"run_coroutine_threadsafe .* client\.portal\.call"):
            asyncio.run(read())
        assert client.portal.call(read) == 1
        assert asyncio.run_coroutine_threadsafe(read(), app.state.node.scheduler.loop).result() == 1
