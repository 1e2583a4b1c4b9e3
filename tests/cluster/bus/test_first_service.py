"""A Bus starts its services at the first request or server. Each test needs a new interpreter."""

import os
import subprocess
import sys
import tempfile

PRELUDE = '''
import os, subprocess, sys, threading
import zmqcluster as zc

SERVER = """
import sys, zmqcluster as zc
with zc.Bus("first") as bus:
    bus.serve("double", lambda number: 2 * number)
    with bus.subscribe("stop") as stop:
        bus.publish("ready", True, retain=True)
        next(iter(stop))
"""

def start_server(bus):
    with bus.subscribe("ready") as ready:
        server = subprocess.Popen([sys.executable, "-c", SERVER])
        next(iter(ready))
    return server

def stop_server(bus, server):
    bus.publish("stop", True)
    assert server.wait(50) == 0
'''
BYSTANDER = """
GROUP_MEMBER = '''
import asyncio, zmqcluster as zc
async def main():
    groups = await zc.Groups("workers").start_link()
    groups.join("all", zc.spawn(asyncio.Event().wait))  # so its stop is announced to all peers
    while not zc.node().nodes():
        await asyncio.sleep(0.01)
zc.run(main, name="member@127.0.0.1", topologies=[zc.Local()])
'''

with zc.Bus("first") as bus:
    server = start_server(bus)
    topics = [sys.executable, "-m", "zmqcluster", "topics", "first", "--interval", "0.1"]
    assert "double" in subprocess.check_output(topics, text=True, timeout=50)
    stop_server(bus, server)
    subprocess.run([sys.executable, "-c", GROUP_MEMBER], timeout=50, check=True)
    assert bus._lifetime.attachment().endpoint.services is None
"""
THREADS = """
from concurrent.futures import ThreadPoolExecutor

with zc.Bus("first") as bus:
    server = start_server(bus)
    together = threading.Barrier(6)

    def use(number):
        together.wait()
        if number % 3 == 0:
            bus.serve(f"own.{number}", lambda: 2 * number)
            return bus.request(f"own.{number}", timeout_s=50)
        return bus.request("double", number, timeout_s=50)

    with ThreadPoolExecutor(6) as pool:
        assert list(pool.map(use, range(6))) == [0, 2, 4, 6, 8, 10]
    stop_server(bus, server)
"""
TASKS = """
import asyncio

async def main():
    async with zc.AsyncBus("first") as bus:
        requests = [asyncio.create_task(bus.request("note", number, timeout_s=50)) for number in range(20)]
        noted = []
        await bus.serve("note", noted.append)
        await asyncio.gather(*requests)
        assert noted == list(range(20))

asyncio.run(main())
"""


def run(script: str) -> None:
    with tempfile.TemporaryDirectory() as run_dir:
        environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": run_dir}
        subprocess.run([sys.executable, "-c", PRELUDE + script], env=environment, timeout=60, check=True)


def test_publisher_starts_no_services_beside_servers_and_a_tool() -> None:
    run(BYSTANDER)


def test_first_requests_and_servers_of_several_threads() -> None:
    run(THREADS)


def test_first_requests_of_tasks_keep_their_order() -> None:
    run(TASKS)
