"""Tries each kind of Bus in one kind of host, in both orders of starting, and prints the outcomes as JSON.

    python node_choice_program.py HOST...

Each cell is a child that is forked before anything has started, which saves the imports. A cell *works* if a handler
and a service that were registered at the start still get messages at the end, and another program answers a request.
The program uses only what 0.6.0 has, so that any release can run it.
"""

import asyncio
import itertools
import json
import logging
import multiprocessing
import queue
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager

from asgiref.sync import async_to_sync

import zmqcluster as zc

WITHIN_S = 20
KINDS = [bus + block + name for bus in ("Bus", "AsyncBus") for block in ("", " block") for name in ("", " settings")]
ORDERS = ["Bus first", "host first"]


def node_settings():
    return {"name": "host@127.0.0.1", "topologies": [zc.Local()]}


class User:
    """Uses either kind of Bus from coroutines. On an event loop, it calls a blocking Bus in a thread."""

    def __init__(self, kind):
        self.is_blocking = kind.startswith("Bus")
        self.has_block = "block" in kind
        settings = {"name": "own"} if "settings" in kind else {}
        self.bus = (zc.Bus if self.is_blocking else zc.AsyncBus)("table", **settings)
        self.heard = queue.Queue()

    async def call(self, method, *arguments, **options):
        function = getattr(self.bus, method)
        if self.is_blocking:
            return await in_thread(lambda: function(*arguments, **options))
        return await function(*arguments, **options)

    def run(self, coroutine):
        """Run a coroutine from synchronous code. A blocking Bus needs no event loop for that."""
        if not self.is_blocking:
            return asyncio.run(coroutine)
        try:
            coroutine.send(None)
        except StopIteration as end:
            return end.value

    async def send(self):
        await self.call("publish", "setup", 0)

    async def open(self):
        if self.has_block:
            await self.call("__enter__" if self.is_blocking else "__aenter__")
        self.handler = await self.call("on", "news", self.heard.put)
        self.service = await self.call("serve", "length", len)

    async def check(self):
        await self.call("publish", "news", 1)
        assert (await in_thread(lambda: self.heard.get(timeout=WITHIN_S))).value == 1
        assert await self.call("request", "length", "abc", timeout_s=WITHIN_S) == 3
        assert await self.call("request", "partner", "abcd", timeout_s=WITHIN_S) == 4

    async def close(self):
        for each in (self.handler, self.service):
            await (in_thread(each.stop) if self.is_blocking else each.stop())
        if self.has_block:
            await self.call("__exit__" if self.is_blocking else "__aexit__", None, None, None)

    async def session(self):
        await self.open()
        await self.check()
        await self.close()


async def in_thread(function):
    return function() if asyncio._get_running_loop() is None else await asyncio.to_thread(function)


async def with_host(user, host, is_bus_first):
    if not is_bus_first:
        async with host:
            await user.session()
    else:
        await user.open()
        async with host:
            await user.check()
        await user.close()


# --- the hosts


def script(user, is_bus_first):
    """What may start first is another Bus."""

    @asynccontextmanager
    async def other_bus():
        other = zc.Bus("other")
        await in_thread(lambda: other.publish("setup", 0))
        yield
        await in_thread(other.close)

    user.run(with_host(user, other_bus(), is_bus_first))


def repeated_asyncio_run(user, is_bus_first):
    for _ in range(3):
        asyncio.run(user.session() if is_bus_first else user.send())
    asyncio.run(user.session())


def run(user, is_bus_first):
    if is_bus_first:
        user.run(user.session())
    zc.run(user.session, **node_settings())


def running(user, is_bus_first):
    asyncio.run(with_host(user, zc.running(**node_settings()), is_bus_first))


def running_after_its_loops(user, is_bus_first):
    async def main():
        if is_bus_first:
            await user.send()
        await with_host(user, zc.running(**node_settings()), is_bus_first)

    for _ in range(3):
        asyncio.run(user.send())
    asyncio.run(main())


def running_after_loops_of_another_bus(user, is_bus_first):
    other = User("AsyncBus")
    for _ in range(3):
        asyncio.run(other.send())
    running(user, is_bus_first)


def background(user, is_bus_first):
    @asynccontextmanager
    async def host():
        node = zc.Background(**node_settings())
        await in_thread(node.start)
        yield
        await in_thread(node.stop)

    user.run(with_host(user, host(), is_bus_first))


def client(user, is_bus_first):
    asyncio.run(with_host(user, zc.client(zc.PubSub("news")), is_bus_first))


def asgi_server(user, is_bus_first):
    """The Bus starts in the application's startup, or in a synchronous route with an event loop of its own."""
    events = asyncio.Queue()

    async def application(scope, receive, send):
        await receive()
        if is_bus_first:
            await user.open()
        await send({"type": "lifespan.startup.complete"})
        await receive()
        await user.close()
        await send({"type": "lifespan.shutdown.complete"})

    async def serve_requests(reply):
        if reply["type"] == "lifespan.startup.complete":
            if not is_bus_first:
                await asyncio.to_thread(lambda: user.run(user.send()))
                await user.open()
            await user.check()
            events.put_nowait({"type": "lifespan.shutdown"})

    events.put_nowait({"type": "lifespan.startup"})
    wrapped = user.bus.wrap(application) if hasattr(user.bus, "wrap") else application
    asyncio.run(wrapped({"type": "lifespan"}, events.get, serve_requests))


def async_to_sync_in_main_thread(user, is_bus_first):
    for _ in range(3):
        async_to_sync(user.session if is_bus_first else user.send)()
    async_to_sync(user.session)()


def async_to_sync_in_pool(user, is_bus_first):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(async_to_sync_in_main_thread, user, is_bus_first).result()


HOSTS = {
    each.__name__: each
    for each in (
        *(script, repeated_asyncio_run, run, running, running_after_its_loops, running_after_loops_of_another_bus),
        *(background, client, asgi_server, async_to_sync_in_main_thread, async_to_sync_in_pool),
    )
}


def try_cell(host, kind, order, results):
    warnings = []
    handler = logging.Handler(logging.WARNING)
    handler.emit = lambda record: warnings.append(record.getMessage())
    logging.getLogger("zmqcluster.bus").addHandler(handler)
    error = None
    try:
        HOSTS[host](User(kind), order == ORDERS[0])
    except Exception as raised:
        error = f"{type(raised).__name__}: {raised}"
    results.send({"error": error, "warnings": warnings})


def run_partner(has_started):
    async def main():
        async with zc.AsyncBus("table") as bus:
            await bus.serve("partner", len)
            has_started.set()
            await bus.wait()

    zc.run(main, name="partner@127.0.0.1", topologies=[zc.Local()])


def main(hosts):
    for name in ("Bus", "AsyncBus", "Background", "client", "PubSub", "Local", "Supervisor"):
        getattr(zc, name)  # imports it
    forking = multiprocessing.get_context("fork")
    has_started = forking.Event()
    partner = forking.Process(target=run_partner, args=(has_started,), daemon=True)
    partner.start()
    assert has_started.wait(60)
    outcomes = {}
    for cell in itertools.product(hosts, KINDS, ORDERS):
        reader, writer = forking.Pipe(duplex=False)
        child = forking.Process(target=try_cell, args=(*cell, writer), daemon=True)
        child.start()
        has_ended = reader.poll(6 * WITHIN_S)
        outcomes[", ".join(cell)] = reader.recv() if has_ended else {"error": "it hangs", "warnings": []}
        child.join(WITHIN_S)
        child.kill()
    print(json.dumps(outcomes))


if __name__ == "__main__":
    main(sys.argv[1:] or list(HOSTS))
