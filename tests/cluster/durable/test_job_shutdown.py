"""A real program that ends while steps run, in a coroutine and in a thread, repeats none of them."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.cluster

PROGRAM = """
import asyncio, os, signal, sys, threading
import zmqcluster as zc
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.first_process import is_stopping

begun, answered = [], threading.Event()

def say(word):
    begun.append(word)
    os.write(1, f"{word}\\n".encode())

def in_thread():
    say("thread")
    answered.wait(20)

async def in_coroutine(mailer):
    say("coroutine")
    await wait_until(is_stopping, 20)
    for number in range(20):
        await mailer.add.once(str(number))()
    answered.set()

class Mailer(zc.GenServer, durable="stopped_mailers"):
    count: int = 0

    @zc.call
    def add(self):
        self.count += 1

    @zc.job
    async def send(mailer):
        await asyncio.gather(zc.step("thread", in_thread), zc.step("coroutine", in_coroutine, mailer))
        await zc.step("next", say, "next")

async def main():
    mailers = zc.Workers(Mailer)
    await zc.Supervisor.start_link([mailers])
    job_id = await mailers["m"].send.start.once("only")()
    if sys.argv[1] == "resume":
        return await mailers["m"].send.result(job_id)
    await wait_until(lambda: len(begun) == 2, None)
    if sys.argv[1] == "SIGTERM":
        os.kill(os.getpid(), signal.SIGTERM)
        await zc.forever()

zc.run(main, store="state.db")
"""


@pytest.mark.parametrize("end", ["SIGTERM", "return"])
def test_running_steps_are_saved_before_the_program_ends(tmp_path: Path, end: str) -> None:
    def steps_of(role: str) -> list[str]:
        command = [sys.executable, "-c", PROGRAM, role]
        ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
        assert ended.returncode == 0, ended.stderr
        return sorted(ended.stdout.split())

    assert steps_of(end) == ["coroutine", "thread"]
    assert steps_of("resume") == ["next"]
