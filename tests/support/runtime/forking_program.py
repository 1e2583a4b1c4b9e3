"""A program that makes child processes in each place where a node runs its code. It reads what to do from its input.

Its arguments are ``run`` or ``running``, and the module of the loop. The line "step pool" calls ``pool`` in a step.
"""

from __future__ import annotations

import asyncio
import importlib
import multiprocessing
import os
import select
import signal
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from typing import Any

import zmqcluster as zc

FORK = multiprocessing.get_context("fork")
PID = os.getpid()
ACTIONS: dict[str, Callable[[], object]] = {}

signals_at_birth: list[int] = []  # what a new child sends to itself, before any hook of the package has run
os.register_at_fork(after_in_child=lambda: [os.kill(os.getpid(), number) for number in signals_at_birth])
assert "zmqcluster.runtime.node_loop" not in sys.modules


def action(function: Callable[[], object]) -> Callable[[], object]:
    ACTIONS[function.__name__] = function
    return function


def exit_code_of(child: Callable[[], object]) -> int:
    if not (pid := os.fork()):
        child()
        return 0
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


@action
def pool() -> object:
    with FORK.Pool(2) as workers:
        return workers.map(abs, [-1, -2])


@action
def executor() -> object:
    with ProcessPoolExecutor(1, FORK) as workers:
        return workers.submit(abs, -3).result()


@action
def terminate() -> object:
    child = FORK.Process(target=signal.pause)
    child.start()
    child.terminate()
    child.join()
    return child.exitcode


@action
def terminate_at_birth() -> object:
    signals_at_birth.append(signal.SIGTERM)
    try:
        return exit_code_of(lambda: os._exit(0))
    finally:
        signals_at_birth.clear()


@action
def interrupt() -> object:
    def child() -> None:
        try:
            signal.raise_signal(signal.SIGINT)
        except KeyboardInterrupt:
            os._exit(7)
        os._exit(0)

    return exit_code_of(child)


@action
def own_handler() -> object:
    """Send SIGUSR1, which the event loop handles, and SIGTERM to a child."""

    def child() -> None:
        signal.raise_signal(signal.SIGUSR1)
        signal.raise_signal(signal.SIGTERM)
        os._exit(0)

    return exit_code_of(child)


@action
def program() -> object:
    return subprocess.run(["sh", "-c", "kill $$"], preexec_fn=os.getpid).returncode


@action
def blocked_signals() -> object:
    return len(signal.pthread_sigmask(signal.SIG_BLOCK, []))


@action
def exits() -> object:
    return exit_code_of(lambda: sys.exit(5))


@action
def exits_beside_input() -> object:
    def child() -> None:
        print("waiting", flush=True)
        select.select([sys.stdin], [], [])
        sys.exit(5)

    return exit_code_of(child)


@action
def raises() -> object:
    return exit_code_of(lambda: int("no number"))


@action
def returns() -> object:
    return exit_code_of(lambda: None)


@action
def returns_beside_process() -> object:
    """The process is due in the child too, before the loop can end that."""
    zc.spawn(asyncio.sleep, 0.01)
    return exit_code_of(lambda: None)


@action
def own_node() -> object:
    """A crash in the child's own node does not end the child."""

    async def crash() -> None:
        raise ValueError

    async def survive() -> int:
        zc.monitor(zc.spawn(crash))
        await zc.receive(zc.Down)
        return 6

    return exit_code_of(lambda: sys.exit(zc.run(survive, name=None)))


@action
def daemon() -> object:
    """Leave a child behind. It answers, so it has run the hooks of its fork."""
    if not os.fork():
        print("left behind", flush=True)
        signal.pause()
    return signal.pause()


@action
def busy_child() -> object:
    def child() -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])  # ``pause`` would miss one that comes before it
        print("waiting", flush=True)
        number = signal.sigwait([signal.SIGINT])
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [number])
        signal.raise_signal(number)

    process = FORK.Process(target=child)
    process.start()
    process.join()
    return process.exitcode


class Forker(zc.GenServer, durable="forkers"):
    @zc.call
    def handle(self, name: str) -> object:
        return ACTIONS[name]()

    @zc.call
    async def handle_and_wait(self, name: str) -> object:
        return await asyncio.sleep(0, ACTIONS[name]())

    def terminate(self, reason: object) -> None:
        if os.getpid() != PID:
            print("a child has called terminate", flush=True)

    @zc.job
    async def work(forker: Any, name: str, is_async: bool) -> object:
        return await (zc.step("fork", act, name) if is_async else zc.step("fork", ACTIONS[name]))


forkers = zc.Workers(Forker)


class Tree(zc.Supervisor):
    children = (forkers,)


async def act(name: str) -> object:
    return ACTIONS[name]()


async def perform(place: str, name: str) -> object:
    forker = forkers["one"]
    match place:
        case "step" | "async_step":
            return await forker.work.result(await forker.work.start(name, place == "async_step"))
        case "handler":
            return await forker.handle(name)
        case "thread":
            return await asyncio.to_thread(ACTIONS[name])
        case "waiting_handler":
            return await forker.handle_and_wait(name)
        case "task":
            return await asyncio.create_task(act(name))
        case "loop":
            child = await asyncio.create_subprocess_exec("sh", "-c", "kill $$")
            return await child.wait()
    return ACTIONS[name]()


async def serve() -> None:
    loop, lines = asyncio.get_running_loop(), asyncio.StreamReader()
    loop.add_signal_handler(signal.SIGUSR1, lambda: print("the parent got SIGUSR1", flush=True))
    transport, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while line := await lines.readline():
        print(await perform(*line.decode().split()), flush=True)
    transport.close()


async def main() -> None:
    await Tree.start_link()
    await serve()


async def host() -> None:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(9))
    async with zc.running(Tree):
        await serve()


if __name__ == "__main__":
    new_loop = importlib.import_module(sys.argv[2]).new_event_loop
    if sys.argv[1] == "run":
        zc.run(main, loop_factory=new_loop)
    else:
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(host())
