"""The load of both contenders. The contender is the web server; its peer is both the service and the clients."""

import asyncio
import os
import socket
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable

import uvicorn
from fastapi import FastAPI

import zmqcluster as zc
from benchmarks.harness.contender import CALLERS_COUNT, Figures, scaled, serve_async
from benchmarks.harness.peer import running_peer

TOKENS_COUNT = scaled(10_000) // CALLERS_COUNT  # of each stream
PAUSE_S = 0.02

bus = zc.AsyncBus("events")


async def tokens() -> AsyncIterator[str]:
    async with bus.stream("generate", timeout_s=30) as items:
        async for token in items:
            yield token


def serve_route(route: Callable[[], Awaitable[object]]) -> None:
    with tempfile.TemporaryDirectory() as folder, socket.create_server(("127.0.0.1", 0)) as listener:
        os.environ["ZMQCLUSTER_RUN_DIR"] = folder
        with running_peer(__name__):
            asyncio.run(_run_web_server(route, listener))


async def _run_web_server(route: Callable[[], Awaitable[object]], listener: socket.socket) -> None:
    async def measure() -> Figures:
        before_s = time.process_time()
        count = await bus.request("read", listener.getsockname()[1], timeout_s=60)
        if count != CALLERS_COUNT * TOKENS_COUNT:
            raise RuntimeError(f"{count} of {CALLERS_COUNT * TOKENS_COUNT} tokens have arrived")
        return {"events.token_cpu_us": (time.process_time() - before_s) / count * 1e6}

    app = FastAPI()
    app.get("/")(route)
    server = uvicorn.Server(uvicorn.Config(app, log_level="warning", ws="none"))
    async with bus, asyncio.TaskGroup() as tasks:
        tasks.create_task(server.serve([listener]))
        await serve_async({"events.token_cpu_us": measure})
        server.should_exit = True


async def _generate() -> AsyncIterator[str]:
    for number in range(TOKENS_COUNT):
        await asyncio.sleep(PAUSE_S)
        yield f"token{number}"


async def _read_answer(port: int) -> int:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
    body = await reader.read()
    writer.close()
    return body.count(b'data: "token')


async def _read(port: int) -> int:
    return sum(await asyncio.gather(*(_read_answer(port) for _ in range(CALLERS_COUNT))))


async def _run_peer() -> None:
    async with bus:
        await bus.serve("generate", _generate, concurrency=CALLERS_COUNT)
        await bus.serve("read", _read)
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(_run_peer())
