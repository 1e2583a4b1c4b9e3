"""zmqcluster in the rows ``bus.*``: Bus and AsyncBus with their defaults, and in a pipeline with ``wait=True``."""

from __future__ import annotations

import asyncio
import os
import secrets
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from functools import partial
from typing import Any

import zmqcluster as zc
from benchmarks.bus import roles
from benchmarks.bus.driver import Library, System
from benchmarks.bus.roles import Role, Shape
from benchmarks.harness.contender import SMALL
from benchmarks.messages.loads import Tick, run_on_best_loop
from zmqcluster.tools.bench import with_bus
from zmqcluster.tools.bench.with_bus import FEED, SERVICE

SCOPE = "bus"
SCRIPT = f"""
import zmqcluster as zc

with zc.Bus({SCOPE!r}) as bus:
    bus.request({SERVICE!r}, {SMALL!r})
"""


def prepare(system: System) -> None:
    """Keep the programs apart from the user's own. On one host they have no cookie, which is the default."""
    os.environ["ZMQCLUSTER_RUN_DIR"] = system.folder
    os.environ["HOME"] = system.folder  # without the user's cookie file
    os.environ.pop("ZMQCLUSTER_COOKIE_FILE", None)
    os.environ.pop("ZMQCLUSTER_COOKIE", None)
    if system.shape.is_encrypted:
        os.environ["ZMQCLUSTER_COOKIE"] = secrets.token_hex(16)


def options_of(role: Role) -> dict[str, Any]:
    if role.shape.is_direct:
        return {"direct_ipc": True}
    if not role.shape.is_encrypted:
        return {}
    first = f"first@127.0.0.1:{role.dialled_port}"
    if role.number == 0 and role.dialled_port != role.port:
        return {"name": first, "listen": f"127.0.0.1:{role.port}"}
    if role.number == 0:
        return {"name": first}
    return {"topologies": [zc.Static([first])]}


def refuse_gap(lagged: zc.Lagged) -> None:
    raise SystemExit(f"messages were lost: {lagged}")


def subscription_of(role: Role) -> dict[str, Any]:
    """Return the arguments of ``subscribe``."""
    kind = type(roles.burst_of(role.shape)[0]) if role.topic == FEED else Tick
    return {
        "topic": role.topic,
        "kind": None if role.shape.payload_bytes else kind,
        "latest": role.shape.is_latest,
        "queue": "workers" if role.shape.is_queue else None,
        "on_lagged": refuse_gap,
        "copy": not role.shape.has_views,
    }


def echo(value: Tick) -> Tick:
    return value


async def async_echo(value: Tick) -> Tick:
    return value


def repeat(count: int, long_item: Any, value: Tick) -> Iterator[Any]:
    item = value if long_item is None else long_item
    for _ in range(count):
        yield item


async def async_repeat(shape: Shape, value: Tick) -> AsyncIterator[Tick]:
    for _ in range(shape.items_count):
        if shape.token_s:
            await asyncio.sleep(roles.token_pause_s(shape))
        yield value


class Repeater(zc.GenServer):
    async def init(self, bus: zc.AsyncBus, count: int) -> None:
        self.count = count
        await bus.serve(SERVICE, self.repeat)

    @zc.stream
    async def repeat(self, value: Tick) -> AsyncIterator[Tick]:
        for _ in range(self.count):
            yield value


async def serve_method(role: Role) -> None:
    async with zc.running(name="server@127.0.0.1", topologies=[zc.Local()]), zc.AsyncBus(SCOPE) as bus:
        await Repeater.start(bus, role.shape.items_count)
        roles.report_ready()
        await bus.wait()


async def async_read_stream(bus: zc.AsyncBus, shape: Shape, value: Tick) -> Tick:
    async with bus.stream(SERVICE, value) as items:
        return roles.last_of_stream(shape, [item async for item in items])


def run_blocking(role: Role) -> None:
    with zc.Bus(SCOPE, **options_of(role)) as bus:
        is_waiting = role.shape.is_waiting or (role.shape.payload_bytes and not role.shape.is_plain)
        if role.job == "publish" and is_waiting:
            for burst in roles.bursts(role.shape):
                for value in burst:
                    bus.publish(FEED, value, wait=True)
        elif role.job == "publish":
            with_bus.publish(bus, roles.bursts(role.shape))
        elif role.job == "subscribe":
            with_bus.subscribe(bus, roles.new_counter(role.shape), roles.report_ready, **subscription_of(role))
        elif role.job == "serve":
            stream = partial(repeat, role.shape.items_count, roles.long_item_of(role.shape))
            with_bus.serve(bus, stream if role.shape.items_count else echo, roles.report_ready)
        elif role.shape.items_count:
            roles.call_blocking(partial(with_bus.read_stream, bus, partial(roles.last_of_stream, role.shape)))
        else:
            roles.call_blocking(partial(bus.request, SERVICE))


async def run_async(role: Role) -> None:
    async with zc.AsyncBus(SCOPE, **options_of(role)) as bus:
        if role.job == "publish":
            async for burst in roles.async_bursts(role.shape):
                for value in burst:
                    await bus.publish(FEED, value)
        elif role.job == "subscribe":
            take = roles.new_counter(role.shape)
            async with bus.subscribe(**subscription_of(role)) as messages:
                roles.report_ready()
                async for message in messages:
                    take(message.value)
        elif role.job == "serve" and role.shape.items_count:
            await bus.serve(SERVICE, partial(async_repeat, role.shape), concurrency=role.shape.callers_count)
            roles.report_ready()
            await bus.wait()
        elif role.shape.items_count:
            await roles.call_in_tasks(partial(async_read_stream, bus, role.shape), role.shape.callers_count)
        elif role.job == "serve":
            await with_bus.serve_async(bus, async_echo, roles.report_ready)
        else:
            await roles.call_in_tasks(partial(bus.request, SERVICE), role.shape.callers_count)


def run(role: Role) -> None:
    if role.shape.is_encrypted:  # programs that share no run directory meet as on different hosts
        os.environ["ZMQCLUSTER_RUN_DIR"] = tempfile.mkdtemp(dir=role.folder)
    is_lone_caller = role.job == "call" and role.shape.callers_count == 1
    if role.shape.is_blocking or is_lone_caller:
        run_blocking(role)
    elif role.shape.is_of_server:
        run_on_best_loop(serve_method(role))
    else:
        run_on_best_loop(run_async(role))


LIBRARY = Library("benchmarks.bus.bus_ours", prepare, SCRIPT)

if __name__ == "__main__":
    if sys.argv[1:]:
        run(roles.own_role())
    else:
        LIBRARY.serve()
