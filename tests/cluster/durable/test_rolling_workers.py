"""Rolling restart of five OS processes with SIGTERM, while all of them cast to durable workers, and a client calls."""

import asyncio
import itertools
import subprocess
import sys
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.durable.journal_node import KEYS, WITHIN_S, Journal, journals
from tests.support.node_process import ROOT, free_name
from tests.support.running import run_real

pytestmark = pytest.mark.cluster

SERVE = "from tests.support.durable.journal_node import serve; serve()"


def test_no_cast_is_lost_no_call_fails_and_no_handler_is_cut_off(tmp_path: Path) -> None:
    names, store = [free_name(f"shop{number}") for number in range(5)], tmp_path / "state.db"
    web = free_name("web")
    client = zc.Workers(Journal, supervisor=zc.ClusterSupervisor(journals.supervisor.scope, hosts=False))
    started: list[subprocess.Popen[str]] = []
    sent: dict[str, int] = {}

    async def start(name: str) -> None:
        command = [sys.executable, "-c", SERVE, str(store), name, web, *names]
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
            print(process.args[4], process.returncode, process.communicate()[1])  # shown if the test has failed
