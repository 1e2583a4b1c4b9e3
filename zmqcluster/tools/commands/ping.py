"""``ping``: connect to a node and measure the round-trip time.

    $ python -m zmqcluster ping orders@10.0.0.7
    orders@10.0.0.7 answers in 0.31 ms, protocol version 1

The request is a monitor of a name that no process has. Each node answers it with NoProcess, whatever it runs.
"""

import argparse
import asyncio
import time

from zmqcluster.core import Down
from zmqcluster.errors import ConnectionFailed
from zmqcluster.exits import NoProcess
from zmqcluster.ids import NodeName
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import monitor, receive
from zmqcluster.tools.commands.command import (
    EVERY_S,
    Command,
    Options,
    add_security,
    non_negative,
    non_negative_int,
    print_text,
    security_of,
)
from zmqcluster.tools.monitoring.hidden_node import TIMEOUT_S, connect_to, full_name_of, run_hidden_node

UNREGISTERED = "zmqcluster.ping"  # no process has this name


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("node", help="full node name, or the part before its @ for a node of this host")
    options.add_argument("--count", type=non_negative_int, default=1, help="number of pings; 0: until interrupted")
    options.add_argument("--every", type=non_negative, default=EVERY_S, metavar="SECONDS", help="interval")
    add_security(options)


def _perform(options: Options) -> None:
    target = full_name_of(options.node)
    run_hidden_node(_ping, target, options.count, options.every, peer=target, purpose="ping", **security_of(options))


async def _ping(target: NodeName, count: int, every_s: float) -> None:
    await connect_to(target)
    terms = node().terms(target)
    sent = 0
    while True:
        took_ms = await _round_trip_ms(target)
        print_text(f"{target} answers in {took_ms:.2f} ms, protocol version {terms.version if terms else '?'}")
        sent += 1
        if sent == count:
            return
        await asyncio.sleep(every_s)


async def _round_trip_ms(target: NodeName) -> float:
    began_ns = time.perf_counter_ns()
    ref = monitor((UNREGISTERED, target))
    try:
        down: Down = await receive(lambda each: isinstance(each, Down) and each.ref == ref, timeout_s=TIMEOUT_S)
    except TimeoutError:
        raise ConnectionFailed(target, f"no answer within {TIMEOUT_S:g} s, though it is connected") from None
    if down.reason != NoProcess():
        raise ConnectionFailed(target, "the connection was lost")
    return (time.perf_counter_ns() - began_ns) / 1e6


PING = Command(
    "connect to a node and measure the round-trip time",
    _configure,
    _perform,
    is_endless=lambda options: options.count == 0,
)
