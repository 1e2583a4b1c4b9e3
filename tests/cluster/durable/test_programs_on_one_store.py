"""Real programs that run the same workers on one store, and are not connected."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.support.node_process import free_name
from tests.support.postgres_server import new_database

pytestmark = pytest.mark.cluster

PROGRAM = """
import asyncio, os, sys, zmqcluster as zc

class Report(zc.GenServer, durable="reports"):
    def init(self):
        zc.set_alarm("report", every_s=0.5)

    async def handle_info(self, alarm):
        hangs = os.path.exists("hang")
        os.write(1, f"{os.getpid()} {'hangs:' * hangs}{alarm.at_ms}\\n".encode())
        await asyncio.sleep(1000 if hangs else 0.1)

async def main():
    if names:
        await zc.joined(1, 60)
    await zc.Supervisor.start_link([zc.Workers(Report, start=[] if names else ["sales"])])
    os.write(1, f"{os.getpid()} ready\\n".encode())
    await zc.forever()

store, *names = sys.argv[1:]
cluster = {"name": names[0], "topologies": [zc.Static(names)], "cookie": "the cookie of this test"} if names else {}
zc.run(main, store=store, **cluster)
"""


@pytest.fixture(params=["sqlite", "postgresql"])
def command(request, tmp_path):
    return [sys.executable, "-c", PROGRAM, new_database() if request.param == "postgresql" else tmp_path / "shop.db"]


@pytest.fixture
def programs(command, tmp_path):
    """Yield a function that starts a program, and the lines that all of them print, as pairs of a pid and a word."""
    with ExitStack() as stack:
        pipe = stack.enter_context(subprocess.Popen("cat", stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))

        def start(*names):
            process = stack.enter_context(subprocess.Popen([*command, *names], cwd=tmp_path, stdout=pipe.stdin))
            stack.callback(process.kill)
            return process

        yield start, (tuple(line.split()) for line in pipe.stdout)


def test_each_alarm_fires_once_and_that_of_a_killed_program_again(programs, tmp_path):
    start, lines = programs
    processes = {str(each.pid): each for each in (start(), start())}
    words = []
    while words.count("ready") < 2 or "ready" in words[-4:]:
        words.append(next(lines)[1])
    assert len(set(words)) == len(words) - 1
    (tmp_path / "hang").touch()
    pid, word = next(line for line in lines if line[1].startswith("hangs"))
    processes.pop(pid).kill()
    assert next(lines) == (*processes, word)


@pytest.mark.parametrize("command", ["postgresql"], indirect=True)
def test_a_script_is_refused_beside_a_cluster_and_starts_when_that_is_killed(programs, command, tmp_path):
    start, lines = programs
    one, other = free_name("a"), free_name("b")
    nodes = [start(one, other), start(other, one)]
    assert [next(lines)[1] for _ in nodes] == ["ready", "ready"]
    script = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert script.returncode != 0 and not script.stdout
    assert "zc.client(workers)" in script.stderr and f"{one}, {other}" in script.stderr
    for node in nodes:
        node.kill()
    script = start()
    assert next(lines) == (str(script.pid), "ready")
