"""One program of a measurement: ``python -m zmqcluster.tools.bench.program``.

The first line of its input is a ``BenchRole``. It answers each further line with a ``BenchReport``, and exits at the
end of its input. All lines are JSON.

    sender     [duration_s, pause_s]   send for so long: at full speed, or single messages with this pause between them
    receiver   [count, times_count]    wait for so many further messages, and report the arrival of the last ones
"""

import asyncio
import json
import os
import sys
import time
from array import array
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

lazy import zmq

from zmqcluster.support.system.threads import Thread
from zmqcluster.tools.bench import with_bus
from zmqcluster.tools.bench.with_bus import FEED, SERVICE
lazy from zmqcluster.bus.asynchronous import AsyncBus
lazy from zmqcluster.bus.blocking import Bus
lazy from zmqcluster.network.discovery.static import Static
lazy from zmqcluster.program.settings import Setting, overriding_settings
lazy from zmqcluster.runtime.lifecycle.run_node import fastest_loop
lazy from zmqcluster.tools.bench import with_pyzmq

SCOPE = "zmqcluster-bench"  # also the name of its cluster
STORE_VARIABLE = "ZMQCLUSTER_STORE"
SILENCE_S_MAX = 30.0  # a program gives up on the other end after this time
POLL_S = 0.01
BURST_BYTES = 100_000  # a publisher reads the clock after so much
STREAM_BYTES = 20_000_000
LONG_BYTES = 65_536  # pyzmq copies shorter messages anyway
BACKLOG_BYTES = 32 << 20  # at each end of pyzmq; a subscription of the Bus holds as much as both
OTHER_VALUE = "a message has arrived with another value than was sent"


@dataclass(frozen=True)
class BenchRole:
    """What a program does. The sender listens, and the receivers connect to it."""

    workload: str  # publish, request, stream or queue
    value: Any  # the message, unless that is ``size_bytes`` bytes
    is_bytes: bool
    size_bytes: int
    subscribers_count: int = 1
    callers_count: int = 1
    library: str = "zmqcluster"  # or pyzmq
    is_sender: bool = False
    address: str | None = None  # host:port of the sender; None if all programs are on one host
    secret_key: str | None = None  # for pyzmq's CURVE

    def message(self) -> Any:
        return b"\x01" * self.size_bytes if self.is_bytes else self.value

    def is_long(self) -> bool:
        return self.size_bytes >= LONG_BYTES

    def items_count(self) -> int:
        """Return the number of messages that answer one request."""
        return self.count_in(STREAM_BYTES, 10, 1000) if self.workload == "stream" else 1

    def count_in(self, total_bytes: int, count_min: int, count_max: int) -> int:
        return max(count_min, min(count_max, total_bytes // max(1, self.size_bytes)))


class BenchReport(NamedTuple):
    """What a program has done since its last report."""

    messages_count: int
    cpu_s: float
    times_s: list[float]  # when messages were sent or arrived, by its host's clock; of a caller, the whole duration
    latencies_s: list[float]  # of a caller


def own_settings() -> AbstractContextManager[None]:
    """Replace the settings that would lead a Bus to the user's nodes, ports and store. All others apply."""
    values = dict.fromkeys(("name", "listen", "health", "store")) | {"cluster": SCOPE, "topologies": ()}
    return overriding_settings({name: Setting(value, "bench") for name, value in values.items()})


def run_on_fastest_loop(main: Coroutine[Any, Any, None]) -> None:
    asyncio.run(main, loop_factory=fastest_loop())


def time_calls(request: Callable[[Any], object], value: object, duration_s: float) -> list[float]:
    """Make one request after another, and return the latency of each. Each reply should be ``value``."""
    latencies_s = []
    start_s = time.monotonic()
    end_s = start_s + duration_s
    reply = value
    while start_s < end_s:
        reply = request(value)
        now_s = time.monotonic()
        latencies_s.append(now_s - start_s)
        start_s = now_s
    _check_value(reply, value)
    return latencies_s


async def time_tasks(
    request: Callable[[Any], Awaitable[object]], value: object, duration_s: float, callers_count: int
) -> list[float]:
    """As ``time_calls``, in several tasks at once."""
    latencies_s: list[float] = []

    async def caller() -> None:
        start_s = time.monotonic()
        end_s = start_s + duration_s
        reply = value
        while start_s < end_s:
            reply = await request(value)
            now_s = time.monotonic()
            latencies_s.append(now_s - start_s)
            start_s = now_s
        _check_value(reply, value)

    await asyncio.gather(*(caller() for _ in range(callers_count)))
    return latencies_s


def _check_value(arrived: object, sent: object) -> None:
    if arrived != sent:
        raise RuntimeError(OTHER_VALUE)


class BenchProgram:
    """The part of a program that is the same with each library: its load, its count and its reports."""

    def __init__(self, role: BenchRole) -> None:
        self.role = role
        self.value = role.message()
        self._arrivals_s = array("d")
        self._last_value = self.value
        self._cpu_s = 0.0

    def _read_order(self) -> Any:
        line = sys.stdin.readline()
        if not line:  # the command was killed
            os._exit(1)
        return json.loads(line)

    def _report(self, count: int, times_s: list[float], latencies_s: list[float]) -> None:
        print(json.dumps(BenchReport(count, time.process_time() - self._cpu_s, times_s, latencies_s)), flush=True)
        self._cpu_s = time.process_time()

    # --- a sender

    def bursts(self) -> Iterator[list[Any]]:
        burst_size = 1 if self.role.workload == "queue" else self.role.count_in(BURST_BYTES, 1, 1000)
        while True:
            duration_s, pause_s = self._read_order()
            burst = [self.value] * (1 if pause_s else burst_size)
            times_s: list[float] = []
            now_s = time.monotonic()
            end_s = now_s + duration_s
            while now_s < end_s:
                times_s.append(now_s)
                yield burst
                if pause_s:
                    time.sleep(pause_s)
                now_s = time.monotonic()
            self._report(len(times_s) * len(burst), times_s if pause_s else times_s[:1], [])

    def call(self, request: Callable[[Any], object]) -> None:
        while True:
            duration_s, _ = self._read_order()
            start_s = time.monotonic()
            self._report_calls(start_s, time_calls(request, self.value, duration_s))

    async def call_in_tasks(self, request: Callable[[Any], Awaitable[object]]) -> None:
        while True:
            duration_s, _ = await asyncio.to_thread(self._read_order)
            start_s = time.monotonic()
            self._report_calls(start_s, await time_tasks(request, self.value, duration_s, self.role.callers_count))

    def _report_calls(self, start_s: float, latencies_s: list[float]) -> None:
        self._report(len(latencies_s) * self.role.items_count(), [time.monotonic() - start_s], latencies_s)

    def last_of_stream(self, items: Iterable[Any]) -> object:
        arrived = list(items)
        if len(arrived) != self.role.items_count():
            raise RuntimeError(f"{len(arrived):,} of the {self.role.items_count():,} items of a stream have arrived")
        return arrived[-1]

    # --- a receiver

    def take(self, value: object) -> None:
        self._arrivals_s.append(time.monotonic())
        self._last_value = value

    def start_reporting(self) -> None:
        Thread(target=self._report_arrivals, daemon=True).start()

    def _report_arrivals(self) -> None:
        arrivals_s = self._arrivals_s
        while True:
            expected_count, times_count = self._read_order()
            asked_s = time.monotonic()
            while len(arrivals_s) < expected_count:
                if time.monotonic() > max([asked_s, *arrivals_s[-1:]]) + SILENCE_S_MAX:
                    break
                time.sleep(POLL_S)
            if self._last_value != self.value:
                print(OTHER_VALUE, file=sys.stderr, flush=True)
                os._exit(1)
            count = len(arrivals_s)
            times_s = arrivals_s[count - times_count : count].tolist()
            del arrivals_s[:count]  # before the report, after which the next messages come
            self._report(count, times_s, [])


# --- with the Bus


def _bus_options(role: BenchRole) -> dict[str, Any]:
    options: dict[str, Any] = {"store": os.environ[STORE_VARIABLE]} if role.workload == "queue" else {}
    if role.address is None:
        return options
    sender = f"sender@{role.address}"
    return options | ({"name": sender} if role.is_sender else {"topologies": [Static([sender])]})


def _run_bus(program: BenchProgram) -> None:
    role = program.role
    if role.workload == "request" and (role.callers_count > 1 or not role.is_sender):
        run_on_fastest_loop(_run_async_bus(program))
        return
    with Bus(SCOPE, **_bus_options(role)) as bus:
        (_send if role.is_sender else _receive)(bus, program)


async def _run_async_bus(program: BenchProgram) -> None:
    async def echo(value: Any) -> Any:
        return value

    async with AsyncBus(SCOPE, **_bus_options(program.role)) as bus:
        if program.role.is_sender:
            await bus.request(SERVICE, None, timeout_s=SILENCE_S_MAX)
            await program.call_in_tasks(partial(bus.request, SERVICE))
        else:
            await with_bus.serve_async(bus, echo, program.start_reporting)


def _send(bus: Bus, program: BenchProgram) -> None:
    match program.role.workload:
        case "publish":
            bus.subscribers(FEED, min_count=program.role.subscribers_count, timeout_s=SILENCE_S_MAX)
            with_bus.publish(bus, program.bursts())
        case "request":
            bus.request(SERVICE, None, timeout_s=SILENCE_S_MAX)
            program.call(partial(bus.request, SERVICE))
        case "stream":
            with bus.stream(SERVICE, None, timeout_s=SILENCE_S_MAX):
                pass
            program.call(partial(with_bus.read_stream, bus, program.last_of_stream))
        case _:
            for (value,) in program.bursts():
                bus.enqueue(FEED, value)


def _receive(bus: Bus, program: BenchProgram) -> None:
    def repeat(value: Any) -> Iterator[Any]:
        for _ in range(program.role.items_count()):
            yield value

    match program.role.workload:
        case "publish":
            with_bus.subscribe(bus, program.take, program.start_reporting, topic=FEED)
        case "stream":
            with_bus.serve(bus, repeat, program.start_reporting)
        case _:
            bus.consume(FEED, lambda message: program.take(message.value), queue=FEED)
            program.start_reporting()
            bus.wait()


# --- with pyzmq


def _open_socket(role: BenchRole, kind: int) -> with_pyzmq.Socket:
    key = None if role.secret_key is None else role.secret_key.encode()
    socket = with_pyzmq.new_socket(kind, key, is_listening=role.is_sender, is_long=role.is_long())
    socket.hwm = role.count_in(BACKLOG_BYTES, 2, 125_000) if role.workload == "publish" else 0
    socket.linger = 0
    socket.ipv6 = "[" in (role.address or "")
    endpoint = f"tcp://{role.address}" if role.address else f"ipc://{os.environ['ZMQCLUSTER_RUN_DIR']}/pyzmq"
    if role.is_sender:
        socket.sndtimeo = socket.rcvtimeo = int(SILENCE_S_MAX * 1000)
        if kind == zmq.XPUB:
            socket.setsockopt(zmq.XPUB_VERBOSE, 1)  # it tells of each subscription
            socket.setsockopt(zmq.XPUB_NODROP, 1)  # it waits for room, as the Bus does
        socket.bind(endpoint)
    else:
        socket.connect(endpoint)
    return socket


def _send_with_pyzmq(program: BenchProgram) -> None:
    role, is_long = program.role, program.role.is_long()
    encode, decode = with_pyzmq.codec(is_bytes=role.is_bytes)
    socket = _open_socket(role, zmq.XPUB if role.workload == "publish" else zmq.DEALER)
    read_replies = with_pyzmq.read_long if is_long else with_pyzmq.read_stream
    read = partial(read_replies, socket, role.items_count(), encode, decode)

    async def request_long(value: object) -> object:
        replies = read(value)
        await asyncio.sleep(0)  # the other callers send theirs, and all read in the same order
        return program.last_of_stream(replies)

    if role.workload == "publish":
        for _ in range(role.subscribers_count):
            socket.recv()
        (with_pyzmq.publish_long if is_long else with_pyzmq.publish)(socket, program.bursts(), encode)
    elif role.callers_count > 1:
        request = request_long if is_long else with_pyzmq.async_requester(socket, encode, decode)
        run_on_fastest_loop(program.call_in_tasks(request))
    elif role.workload == "stream" or is_long:
        program.call(lambda value: program.last_of_stream(read(value)))
    else:
        program.call(with_pyzmq.requester(socket, encode, decode))


def _receive_with_pyzmq(program: BenchProgram) -> None:
    role, is_long = program.role, program.role.is_long()
    encode, decode = with_pyzmq.codec(is_bytes=role.is_bytes)
    socket = _open_socket(role, zmq.SUB if role.workload == "publish" else zmq.ROUTER)
    program.start_reporting()
    if role.workload == "publish":
        socket.subscribe(FEED)
        if is_long:
            with_pyzmq.subscribe_long(socket, program.take, decode)
        else:
            with_pyzmq.subscribe(socket.recv, program.take, decode)
    elif is_long:
        with_pyzmq.serve_long(socket, role.items_count(), encode, decode)
    elif role.workload == "stream":
        with_pyzmq.serve_streams(socket, role.items_count(), encode, decode)
    else:
        with_pyzmq.serve(socket, encode, decode)


def main() -> None:
    program = BenchProgram(BenchRole(**json.loads(sys.stdin.readline())))
    if program.role.library == "pyzmq":
        (_send_with_pyzmq if program.role.is_sender else _receive_with_pyzmq)(program)
    else:
        with own_settings():
            _run_bus(program)


if __name__ == "__main__":
    main()
