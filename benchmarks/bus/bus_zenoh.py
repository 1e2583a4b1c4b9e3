"""Baseline zenoh: peers without a router, over Unix sockets or TLS. The README lists the settings that were tried."""

from __future__ import annotations

import asyncio
import itertools
import json
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import zenoh

from benchmarks.bus import roles
from benchmarks.bus.driver import Library, System
from benchmarks.bus.roles import IMAGE_BYTES, TICK, Role, Shape, decode_tick, encode_tick
from benchmarks.messages.loads import Tick, run_on_best_loop
from zmqcluster.tools.bench.with_bus import FEED, SERVICE

POOL_BYTES = 16 << 20
CHANNEL_SIZE = 10_000
IDLE_LEASE_MS = 30_000  # as long as a quiet program of ours may be suspended unnoticed; the default is 10 s
# A killed program leaves its shared memory behind. Zenoh removes that when another program begins to use some.
CLEAN_UP = "import zenoh; zenoh.shm.ShmProvider.default_backend(4096)"
SCRIPT = f"""
import sys, zenoh

config = zenoh.Config()
config.insert_json5("mode", "'client'")
config.insert_json5("connect/endpoints", repr(["unixsock-stream/" + sys.argv[2] + "/0"]))
config.insert_json5("scouting/multicast/enabled", "false")
config.insert_json5("transport/unicast", "{{lowlatency: true, qos: {{enabled: false}}}}")
config.insert_json5("transport/shared_memory/enabled", "false")
with zenoh.open(config) as session:
    replies = session.get("{SERVICE}0", payload={encode_tick(TICK)!r}, consolidation=zenoh.ConsolidationMode.NONE)
    assert replies.recv().ok
"""


def prepare(system: System) -> None:
    if system.shape.is_encrypted:
        system.make_certificate()
    if uses_shared_memory(system.shape):
        system.stack.callback(subprocess.run, [sys.executable, "-c", CLEAN_UP], check=True)


def uses_low_latency(shape: Shape) -> bool:
    """That transport neither batches messages nor splits large ones."""
    if shape.load == "frames":
        return uses_shared_memory(shape)
    return shape.load not in ("bursts", "flood") and shape.callers_count == 1 and not shape.items_count


def uses_shared_memory(shape: Shape) -> bool:
    return shape.load == "frames" and not shape.is_encrypted


def endpoint_of(role: Role, number: int) -> str:
    if role.shape.is_encrypted:
        return f"tls/127.0.0.1:{role.port}"
    return f"unixsock-stream/{role.folder}/{number}"


def open_session(role: Role) -> zenoh.Session:
    """Connect only to the publisher or the servers.

    An idle program connects to all earlier ones, so that any two could talk. With gossip, some never became ready.
    """
    is_mesh = role.shape.load == "idle"
    config: dict[str, Any] = {
        "scouting": {"multicast": {"enabled": False}, "gossip": {"enabled": False}},
        "listen": {"endpoints": []},
        "transport": {
            "unicast": {"lowlatency": uses_low_latency(role.shape), "qos": {"enabled": False}},
            "shared_memory": {"enabled": uses_shared_memory(role.shape)},
            "link": {},
        },
    }
    if is_mesh:
        config["transport"]["link"] = {"tx": {"lease": IDLE_LEASE_MS}}
    is_connecting = role.job in ("subscribe", "call")
    if is_mesh or not is_connecting:
        config["listen"] = {"endpoints": [endpoint_of(role, role.number)]}
    if is_connecting:
        numbers = range(role.number if is_mesh else role.shape.servers_count)
        config["connect"] = {"endpoints": [endpoint_of(role, number) for number in numbers]}
    if role.shape.is_encrypted and role.shape.load == "frames":
        config["transport"]["link"] = {"tx": {"queue": {"size": {"data": 16}}}, "rx": {"buffer_size": POOL_BYTES}}
    if role.shape.is_encrypted:
        config["transport"]["link"]["tls"] = {
            "root_ca_certificate": f"{role.folder}/certificate.pem",
            "listen_certificate": f"{role.folder}/certificate.pem",
            "listen_private_key": f"{role.folder}/key.pem",
        }
    return zenoh.open(zenoh.Config.from_json5(json.dumps(config)))


def echo(query: zenoh.Query) -> None:
    with query:
        query.reply(query.key_expr, encode_tick(decode_tick(query.payload.to_bytes())))


def repeat(count: int, query: zenoh.Query) -> None:
    with query:
        key, tick = query.key_expr, decode_tick(query.payload.to_bytes())
        for _ in range(count):
            query.reply(key, encode_tick(tick))


def key_of(number: int) -> str:
    """Zenoh does not balance queries, so each server has a key of its own, and the callers use them in turn."""
    return f"{SERVICE}{number}"


def wait_for_program(session: zenoh.Session, number: int) -> None:
    """Return when it has answered a query. It then knows all that this session has declared."""
    while not list(session.get(key_of(number), payload=encode_tick(TICK))):
        time.sleep(0.01)


def encoder_of(shape: Shape) -> Callable[[Any], Any]:
    """Zenoh takes no array, so it gets the bytearray that holds an image, which saves it a copy."""
    if shape.load != "frames":
        return roles.codec_of(shape)[0]
    if not uses_shared_memory(shape):
        return lambda image: image.base
    provider = zenoh.shm.ShmProvider.default_backend(POOL_BYTES)
    policy = zenoh.shm.BlockOn(zenoh.shm.GarbageCollect())

    def copy_to_shared_memory(image: Any) -> Any:
        buffer = provider.alloc(IMAGE_BYTES, policy)
        buffer[:] = image.base
        return buffer

    return copy_to_shared_memory


def publish(session: zenoh.Session, role: Role) -> None:
    session.declare_queryable(key_of(role.number), echo)
    put = session.declare_publisher(FEED, congestion_control=zenoh.CongestionControl.BLOCK).put
    encode = encoder_of(role.shape)
    for burst in roles.bursts(role.shape):
        for value in burst:
            put(encode(value))


def subscribe(session: zenoh.Session, role: Role) -> None:
    take = roles.new_counter(role.shape)
    _, decode = roles.codec_of(role.shape)
    if role.shape.load == "frames" and role.topic == FEED:
        decode = roles.image_decoder()
    channel = zenoh.handlers.RingChannel(1) if role.shape.is_latest else zenoh.handlers.FifoChannel(CHANNEL_SIZE)
    samples = session.declare_subscriber(role.topic, channel)
    wait_for_program(session, 0)
    roles.report_ready()
    for sample in samples:
        take(decode(sample.payload.to_bytes()))


def serve(session: zenoh.Session, role: Role) -> None:
    queries = session.declare_queryable(key_of(role.number), complete=True)
    answer = partial(repeat, role.shape.items_count) if role.shape.items_count else echo
    roles.report_ready()
    for query in queries:
        answer(query)


def call(session: zenoh.Session, role: Role) -> None:
    declared = []
    for number in range(role.shape.servers_count):
        declared.append(session.declare_querier(key_of(number), consolidation=zenoh.ConsolidationMode.NONE))
        wait_for_program(session, number)
    queriers = itertools.cycle(declared)

    def request(tick: Tick) -> Tick:
        reply = next(queriers).get(payload=encode_tick(tick)).recv()
        return decode_tick(reply.ok.payload.to_bytes())

    async def async_request(tick: Tick) -> Tick:
        """Zenoh has no async API. This blocks the loop, but is twice as fast as a callback that sets a future."""
        replies = next(queriers).get(payload=encode_tick(tick))
        await asyncio.sleep(0)  # the other callers send theirs
        return decode_tick(replies.recv().ok.payload.to_bytes())

    def read_stream(tick: Tick) -> Tick:
        replies = next(queriers).get(payload=encode_tick(tick))
        return roles.last_of_stream(role.shape, [decode_tick(reply.ok.payload.to_bytes()) for reply in replies])

    if role.shape.items_count:
        roles.call_blocking(read_stream)
    elif role.shape.callers_count == 1:
        roles.call_blocking(request)
    else:
        run_on_best_loop(roles.call_in_tasks(async_request, role.shape.callers_count))


JOBS = {"publish": publish, "subscribe": subscribe, "serve": serve, "call": call}
LIBRARY = Library("benchmarks.bus.bus_zenoh", prepare, SCRIPT)

if __name__ == "__main__":
    if sys.argv[1:]:
        own = roles.own_role()
        JOBS[own.job](open_session(own), own)
    else:
        LIBRARY.serve()
