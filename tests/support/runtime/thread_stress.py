"""Uses a busy node from other threads in all ways: ``python -m tests.support.runtime.thread_stress [ROUNDS]``.

Each attempt must have the right result or raise UsageError. It is a program, so that a crash fails only its test.
"""

from __future__ import annotations

import asyncio
import faulthandler
import gc
import logging
import queue
import sys
import tempfile
import threading
import warnings
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import zmqcluster as zc
from tests.support.node_process import free_port
from zmqcluster.core import current_scheduler
from zmqcluster.native.codec import decode, encode
from zmqcluster.runtime.loop_watchdog import Stack
from zmqcluster.tools.monitoring.metrics import METRICS

HAS_GIL = sys._is_gil_enabled()
PROCESSES_COUNT = 20


@dataclass
class Parcel:
    parts: list[Any]
    by_name: dict[str, Any]


class Account(zc.GenServer, durable="stressed accounts"):
    total: int = 0

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @zc.cast
    def note(self, parcel: Parcel) -> None:
        pass


class Desk(zc.GenServer):
    @zc.call
    def double(self, number: int) -> Any:
        unanswered.put((zc.caller(), number))
        return zc.NoReply()


accounts = zc.Workers(Account)
unanswered: queue.SimpleQueue[Any] = queue.SimpleQueue()
dropped: queue.SimpleQueue[Any] = queue.SimpleQueue()  # objects of the node that another thread frees
shared = Parcel([], {})  # one thread changes it while the others send and encode it
latest: dict[str, Any] = {}


class Bank(zc.Supervisor):
    children = [accounts, zc.ChildSpec("desk", Desk, name="desk")]


# --- on the node


async def take_some() -> None:
    latest["process"] = asyncio.current_task()
    for _ in range(12):
        await zc.receive()


async def work(number: int) -> None:
    pids = [zc.spawn(take_some) for _ in range(PROCESSES_COUNT + number % 100)]
    for pid in pids:
        for _ in range(12):
            zc.send(pid, shared)
        zc.send_after(0.001, pid, "late")
        cycle: list[Any] = [current_scheduler().promise(None, 0.001)]  # garbage whose timer is about to fire
        cycle.append(cycle)
        dropped.put(cycle)
    latest["pid"], latest["timer"] = pids[0], zc.send_after(0.002, pids[0], "late")
    latest["call"] = call = Desk.at("desk").double(number)
    dropped.put(Desk.at("desk").double(0))
    assert await call == 2 * number
    assert await accounts["of the node"].add(1) == number + 1


async def work_in_process(number: int) -> None:
    await current_scheduler().spawn_task(work(number))


# --- in other threads


def refused(*attempts: Callable[[], object]) -> None:
    for number, attempt in enumerate(attempts):
        with suppress(zc.UsageError):
            attempt()
            raise AssertionError(f"attempt {number} was not refused")


def use_the_process_api() -> None:
    pid, desk = latest["pid"], Desk.at("desk")
    refused(
        zc.self,
        zc.receive,
        lambda: zc.send(pid, 1),
        lambda: zc.cast(pid, 1),
        lambda: zc.call(pid, 1),
        lambda: desk.double(1),
        lambda: zc.spawn(take_some),
        lambda: zc.exit(pid, zc.Kill()),
        lambda: zc.monitor(pid),
        lambda: zc.send_after(1, pid, 1),
        lambda: zc.cancel_timer(latest["timer"]),
        lambda: zc.register("name", pid),
        lambda: zc.whereis("desk"),
        lambda: zc.ClusterRegistry("names").whereis("key"),
        lambda: accounts["ann"].note(shared),
        lambda: asyncio.run(add_in_another_loop()),
    )


async def add_in_another_loop() -> None:
    await accounts["ann"].add(1)


def use_objects() -> None:
    node, call, process = latest["node"], latest["call"], latest["process"]
    assert repr(call).startswith("Call(double(") and repr(process).startswith("<Process")
    if not HAS_GIL:
        refused(
            lambda: call.result(),
            lambda: process.get_coro(),
            lambda: next(call),
            lambda: call.add_done_callback(print),
            lambda: node.scheduler.deliver("desk", 1),
            lambda: node.publish("topic", 1),
            lambda: node.disconnect("other@127.0.0.1:1"),
        )


def start_a_second_node() -> None:
    refused(lambda: asyncio.run(zc.Node().start()), lambda: zc.Background().start())


def observe() -> None:
    for metric in METRICS:
        list(metric.read(latest["node"]))
    for _ in range(200):
        stack = Stack.of_callback(latest["thread"])
    str(stack)


def reply() -> None:
    with suppress(queue.Empty):
        caller, number = unanswered.get(timeout=0.01)
        zc.reply(caller, 2 * number)


def free() -> None:
    while not dropped.empty():
        dropped.get()
    gc.collect()


def change_the_message() -> None:
    for number in range(40):
        shared.parts.append([str(number) * 3])
        shared.by_name[str(number)] = {"number": [number]}
    shared.parts, shared.by_name = shared.parts[:2], {}
    shared.parts.clear()


def use_the_codec() -> None:
    me = threading.get_ident()
    for number in range(50):
        value = ({"thread": me, f"key {number}": number}, {"a": me, "b": "same"}, Parcel([latest["pid"]], {"me": me}))
        assert decode(encode(value)) == value
        assert accounts[f"{me} {number}"].add._method.dest.key == f"{me} {number}"
    with suppress(zc.EncodeError):  # it changed meanwhile
        assert type(decode(encode(shared))) is Parcel


def main(rounds: int, folder: str) -> None:
    name = f"stressed@127.0.0.1:{free_port()}"
    bank = zc.Background(Bank, name=name, cookie="of this test alone", store=f"{folder}/bank.db")
    is_over, totals = threading.Event(), threading.local()

    def add() -> None:
        totals.own = getattr(totals, "own", 0) + 1
        assert bank.run(accounts[str(threading.get_ident())].add.within(None), 1) == totals.own

    def repeat(function: Callable[[], None]) -> None:
        function()
        while not is_over.wait(0.0005):
            function()

    uses = [use_the_process_api, use_objects, start_a_second_node, observe, free, change_the_message]
    uses += [use_the_codec, use_the_codec, add, add]
    with bank, ThreadPoolExecutor(len(uses) + 1) as pool:
        latest["node"], latest["thread"] = bank.run(lambda: (current_scheduler().owner, threading.get_ident()))
        gc.freeze()  # so that collections are short, and many
        try:
            threads = [pool.submit(repeat, reply)]
            bank.run(work_in_process, 0)
            threads += [pool.submit(repeat, each) for each in uses]
            for number in range(1, rounds):
                bank.run(work_in_process, number)
        finally:
            is_over.set()
        for thread in threads:
            thread.result()


if __name__ == "__main__":
    faulthandler.enable()
    sys.setswitchinterval(1e-4)
    warnings.filterwarnings("ignore", ".*never awaited")
    logging.basicConfig(level=logging.ERROR)
    with tempfile.TemporaryDirectory() as temporary:
        main(int(sys.argv[1]) if sys.argv[1:] else 1000, temporary)
    print("done")
