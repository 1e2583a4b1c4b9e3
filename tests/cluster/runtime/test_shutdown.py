"""Programs that are told to end do so in a documented time, and say what they wait for. Each is an OS process."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).parents[3]
HEAD = """
import asyncio, logging, sys, time
import zmqcluster as zc

logging.basicConfig(format="%(message)s")

class Silent(zc.GenServer):
    @zc.call
    async def ask(self):
        await asyncio.sleep(1_000)
"""
ENDS_WITH_MAIN = {
    "a task waits in a call that is not answered": """
async def main():
    silent = await Silent.start()
    global waiting
    waiting = asyncio.create_task(silent.ask())
    await asyncio.sleep(0.1)
    return "ended"
""",
    "a task ignores that it is cancelled": """
async def stubborn():
    while True:
        try:
            await asyncio.sleep(1_000)
        except asyncio.CancelledError:
            pass

async def main():
    global waiting
    waiting = asyncio.create_task(stubborn())
    await asyncio.sleep(0.1)
    return "ended"
""",
    "the cleanup of a task starts another, whose cleanup does not end": """
async def work(then):
    try:
        await asyncio.sleep(1_000)
    finally:
        await then()

async def start_another():
    global another
    another = asyncio.create_task(work(asyncio.Event().wait))

async def main():
    global waiting
    waiting = asyncio.create_task(work(start_another))
    await asyncio.sleep(0.1)
    return "ended"
""",
    "the cleanup of an open async generator does not end": """
async def rows():
    try:
        yield 1
    finally:
        await asyncio.sleep(1_000)

async def main():
    global waiting
    waiting = rows()
    await anext(waiting)
    return "ended"
""",
    "a thread is in a blocking call": """
async def main():
    global waiting
    waiting = asyncio.create_task(asyncio.to_thread(time.sleep, 1_000))
    await asyncio.sleep(0.1)
    return "ended"
""",
}


def started(program: str, *arguments: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-c", HEAD + program, *arguments]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "1"}
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment)


@pytest.mark.parametrize("program", ENDS_WITH_MAIN.values(), ids=ENDS_WITH_MAIN)
def test_main_returns_then_the_program_ends_within_shutdown_s(program: str) -> None:
    with started(program + "\nprint(zc.run(main, shutdown_s=1))") as ran:
        output, _ = ran.communicate(timeout=60)
    assert (output, ran.returncode) == ("ended\n", 0)


def test_sigterm_with_a_blocked_thread_then_it_is_logged_and_the_program_exits() -> None:
    program = """
def sleep():
    print("up")  # a call that no thread has begun would be cancelled
    time.sleep(1_000)

async def main():
    await asyncio.to_thread(sleep)

zc.run(main, shutdown_s=3)
"""
    with started(program) as ran:
        assert ran.stdout is not None and ran.stdout.readline() == "up\n"
        ran.send_signal(signal.SIGTERM)
        _, errors = ran.communicate(timeout=60)
    assert "waiting for asyncio_1 (sleep)" in errors and "left behind" in errors


def test_sigterm_with_a_blocked_loop_then_the_second_one_ends_the_program() -> None:
    program = """
async def main():
    print("up")
    while True:
        pass

zc.run(main)
"""
    with started(program) as ran:
        assert ran.stdout is not None and ran.stdout.readline() == "up\n"
        ran.send_signal(signal.SIGTERM)
        with pytest.raises(subprocess.TimeoutExpired):
            ran.wait(1)
        ran.send_signal(signal.SIGTERM)
        assert ran.wait(60) == -signal.SIGTERM


def test_sigterm_when_main_is_in_a_context_then_that_can_say_goodbye() -> None:
    program = """
class Database:
    async def __aenter__(self):
        print("up")

    async def __aexit__(self, *_):
        await asyncio.sleep(0.2)
        print("goodbye")

async def main():
    async with Database():
        await asyncio.sleep(1_000)

zc.run(main)
"""
    with started(program) as ran:
        assert ran.stdout is not None and ran.stdout.readline() == "up\n"
        ran.send_signal(signal.SIGTERM)
        output, _ = ran.communicate(timeout=60)
    assert (output, ran.returncode) == ("goodbye\n", 0)
