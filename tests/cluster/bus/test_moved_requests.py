"""Requests move to a free server between real processes, and run once beside programs of the last release."""

import signal

import pytest

from tests.support.bus.scripts import output
from tests.support.releases import NEW, OLD, needs_release

pytestmark = pytest.mark.cluster

SERVER = """
def work(key, work_s):
    print(key)
    time.sleep(work_s)
    return key

async def blocks_its_loop(key, work_s):
    return work(key, work_s)

with zc.Bus("lab") as bus:
    bus.serve("work", {0})
    bus.serve(f"pid{{os.getpid()}}", lambda: None)
    print("ready")
    bus.wait()
"""
CALLER = """
async def main():
    async with zc.AsyncBus("lab") as bus:
        for pid in {pids}:
            await bus.request(f"pid{{pid}}", timeout_s=30)
        requests = [bus.request("work", *each, timeout_s=30) for each in {requests}]
        print(*await asyncio.gather(*requests, return_exceptions=True))
asyncio.run(main())
"""


@pytest.mark.parametrize("function", ["work", "blocks_its_loop"])
def test_requests_pass_a_hung_and_a_frozen_server(start, function):
    servers = [start(SERVER.format(function)) for _ in range(2)]
    requests = [("long", 60)] * 2 + [(number, 0) for number in range(6)]
    start(CALLER.format(pids=[each.pid for each in servers], requests=requests))
    assert [each.stdout.readline() for each in servers] == ["long\n"] * 2
    servers[0].send_signal(signal.SIGSTOP)
    later = start(SERVER.format(function).replace('print("ready")', ""))
    assert sorted(int(later.stdout.readline()) for _ in range(6)) == list(range(6))


@needs_release
@pytest.mark.parametrize("second", [NEW, OLD], ids=["new servers", "mixed servers"])
def test_each_request_runs_once_beside_the_last_release(start, second):
    servers = [start(SERVER.format("work"), python=python) for python in (NEW, second)]
    callers = {}
    for number, python in enumerate([NEW, OLD, NEW]):
        keys = [f"{number}.{index}" for index in range(30)]
        source = CALLER.format(pids=[each.pid for each in servers], requests=[(key, 0.04) for key in keys])
        callers[start(source, python=python)] = keys
    for caller, keys in callers.items():
        assert output(caller).split() == keys
    for server in servers:
        server.terminate()
    first_runs, second_runs = (output(server).split() for server in servers)
    assert first_runs and second_runs
    assert sorted(first_runs + second_runs) == sorted(key for keys in callers.values() for key in keys)
