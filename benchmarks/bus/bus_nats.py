"""Baseline nats: requests with nats-py through a server of NATS, whose CPU time counts too."""

from __future__ import annotations

import asyncio
import ssl
import sys
from typing import Any

import nats

from benchmarks.bus import roles
from benchmarks.bus.driver import Library, System
from benchmarks.bus.roles import TICK, Role, decode_tick, encode_tick
from benchmarks.messages.loads import Tick, run_on_best_loop, running_broker
from benchmarks.messages.with_nats import SERVER
from zmqcluster.tools.bench.with_bus import SERVICE

TIMEOUT_S = 5.0
SCRIPT = f"""
import asyncio, sys
sys.modules["aiohttp"] = None  # nats-py imports it if it is installed, which doubles its time
import nats

async def main():
    async with await nats.connect("nats://127.0.0.1:" + sys.argv[1]) as connection:
        await connection.request({SERVICE!r}, {encode_tick(TICK)!r}, {TIMEOUT_S})

asyncio.run(main())
"""


def prepare(system: System) -> None:
    command = [str(SERVER), "--addr", "127.0.0.1", "--port", str(system.port)]
    if system.shape.is_encrypted:
        system.make_certificate()
        command += ["--tls", "--tlscert", f"{system.folder}/certificate.pem", "--tlskey", f"{system.folder}/key.pem"]
    system.programs.append(system.stack.enter_context(running_broker(command, system.port)))


async def run(role: Role) -> None:
    tls = None
    if role.shape.is_encrypted:
        tls = ssl.create_default_context(cafile=f"{role.folder}/certificate.pem")
    connection = await nats.connect(f"nats://127.0.0.1:{role.port}", tls=tls)

    async def echo(message: Any) -> None:
        await connection.publish(message.reply, encode_tick(decode_tick(message.data)))

    async def request(tick: Tick) -> Tick:
        reply = await connection.request(SERVICE, encode_tick(tick), TIMEOUT_S)
        return decode_tick(reply.data)

    if role.job == "serve":
        await connection.subscribe(SERVICE, queue="servers", cb=echo)
        await connection.flush()
        roles.report_ready()
        await asyncio.Event().wait()
    else:
        await roles.call_in_tasks(request, role.shape.callers_count)


LIBRARY = Library("benchmarks.bus.bus_nats", prepare, SCRIPT)

if __name__ == "__main__":
    if sys.argv[1:]:
        run_on_best_loop(run(roles.own_role()))
    else:
        LIBRARY.serve()
