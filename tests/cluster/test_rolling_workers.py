"""Rolling restart of five OS processes with SIGTERM, while all of them cast to durable workers, and a client calls."""

from __future__ import annotations

import asyncio
import itertools
import os
import subprocess
import sys
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.node_process import ROOT, free_name
from tests.support.running import run_real

pytestmark = pytest.mark.cluster

KEYS = [f"k{number}" for number in range(10)]
WITHIN_S = 30.0


class Journal(zc.GenServer, durable="test rolling journals"):
    last: dict[str, int] = {}  # by sender
    gaps: list[tuple[str, int]] = []

    @zc.cast
    async def note(self, sender: str, number: int) -> None:
        await Journal.write.function(self, sender, number)

    @zc.call
    async def write(self, sender: str, number: int) -> None:
        try:
            await asyncio.sleep(0.002)
        except BaseException:
            print("cut off", file=sys.stderr)
            raise
        if number != self.last.get(sender, 0) + 1:
            self.gaps.append((sender, number))
        self.last[sender] = number

    @zc.call(read_only=True)
    def read(self) -> tuple[dict[str, int], list[tuple[str, int]]]:
        return self.last, self.gaps


journals = zc.Workers(Journal)


async def cast_until_the_end() -> None:
    await zc.Supervisor.start_link([journals])
    await zc.joined(1, WITHIN_S)
    number = 0
    try:
        while True:
            for _ in range(3):
                number += 1
                for key in KEYS:
                    journals[key].note(str(os.getpid()), number)
            await asyncio.sleep(0.1)
            await journals[KEYS[number % len(KEYS)]].read.within(WITHIN_S)()  # a slow machine gets less load
    finally:
        print(number)


def serve() -> None:
    store, name, *peers = sys.argv[1:]
    zc.run(cast_until_the_end, name=name, cookie=COOKIE, topologies=[zc.Static(peers)], store=store)


def test_no_cast_is_lost_no_call_fails_and_no_handler_is_cut_off(tmp_path: Path) -> None:
    names, store = [free_name(f"shop{number}") for number in range(5)], tmp_path / "state.db"
    web = free_name("web")
    client = zc.Workers(Journal, supervisor=zc.ClusterSupervisor(journals.supervisor.scope, hosts=False))
    started: list[subprocess.Popen[str]] = []
    sent: dict[str, int] = {}

    async def start(name: str) -> None:
        command = [sys.executable, "-c", f"from {__name__} import serve; serve()", str(store), name, web, *names]
        started.append(subprocess.Popen(command, cwd=ROOT, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE))
        sender, read = str(started[-1].pid), client[KEYS[-1]].read.within(WITHIN_S)
        async with asyncio.timeout(WITHIN_S):
            while name not in client.supervisor.members() or sender not in (await read())[0]:
                await asyncio.sleep(0.02)

    async def stop(process: subprocess.Popen[str]) -> None:
        process.terminate()
        count, log = await asyncio.to_thread(process.communicate, timeout=WITHIN_S)
        assert "cut off" not in log and "lost" not in log and "Traceback" not in log, log
        sent[str(process.pid)] = int(count)

    async def call(key: str, is_over: asyncio.Event) -> int:
        for number in itertools.count(1):
            await client[key].write.within(WITHIN_S)("web", number)
            await asyncio.sleep(0.01)
            if is_over.is_set():
                break
        return number

    async def main() -> list[int]:
        await zc.Supervisor.start_link([client])
        for name in names:
            await start(name)
        is_over = asyncio.Event()
        calls = asyncio.gather(*(call(key, is_over) for key in KEYS))
        for name, process in zip(names, list(started), strict=True):
            await stop(process)
            await start(name)
        is_over.set()
        called = await calls
        for process in started[len(names) :]:
            await stop(process)
        found = {key: (state["last"], state["gaps"]) async for key, state in zc.states("test rolling journals")}
        assert found == {key: ({**sent, "web": count}, []) for key, count in zip(KEYS, called, strict=True)}
        return called

    try:
        run_real(main, name=web, cookie=COOKIE, topologies=[zc.Static(names)], store=store)
    finally:
        for process in started:
            process.kill()
            process.communicate()
