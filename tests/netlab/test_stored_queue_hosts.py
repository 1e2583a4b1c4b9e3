"""A stored queue on the hosts a and b, with PostgreSQL on c. The Bus only wakes its members."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from tests.support.bus.queue_scripts import WITHOUT_POLLS, next_line
from tests.support.bus.scripts import Program
from tests.support.cookie import COOKIE
from tests.support.netlab import Lab
from tests.support.netlab.namespaces import inside
from tests.support.postgres_server import Server
from zmqcluster.bus.stored_queues.leases import HEARTBEAT_S, LEASE_S

PROGRAM = """
import sys, time, zmqcluster as zc
def work(message):
    print(message.value, message.tries)
    if (message.value, message.tries) == ("endless", 1):
        time.sleep(600)
name, store, cookie, *nodes = sys.argv[1:]
with zc.Bus("site", name=name, store=store, cookie=cookie, topologies=[zc.Static(nodes)]) as bus:
    bus.consume("work", work, queue="q")
    for line in sys.stdin:
        bus.enqueue("work", line.strip())
"""


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab(3) as lab, closing(Server()) as server:
        (server.folder / "data" / "pg_hba.conf").write_text("local all all trust\nhost all all samenet trust\n")
        with inside(lab["c"].namespace):
            server.start(f"-c listen_addresses={lab['c'].address} -c fsync=off")
        yield lab


def start_member(lab: Lab, stack: ExitStack, host: str, setup: str, first_message: str) -> Program:
    store = f"postgresql://test@{lab['c'].address}/postgres"
    arguments = [lab[host].node_name, store, COOKIE, lab["a"].node_name, lab["b"].node_name]
    program = subprocess.Popen(
        [*lab[host].prefix, sys.executable, "-u", "-c", setup + PROGRAM, *arguments],
        env={"PATH": os.environ["PATH"], "ZMQCLUSTER_RUN_DIR": str(lab.run_dir)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    stack.enter_context(program)
    stack.callback(program.kill)
    pass_message(program, program, first_message)
    return program


def pass_message(producer: Program, member: Program, value: str) -> None:
    print(value, file=producer.stdin, flush=True)
    assert next_line(member) == f"{value} 1"


def test_wakeups_cross_to_another_host(lab: Lab) -> None:
    with ExitStack() as stack:
        busy = start_member(lab, stack, "a", WITHOUT_POLLS, "endless")
        free = start_member(lab, stack, "b", WITHOUT_POLLS, "own")
        for number in range(10):
            pass_message(busy, free, str(number))


@pytest.mark.soak
def test_cut_of_the_bus_ends_no_lease_and_stops_no_work(lab: Lab) -> None:
    with ExitStack() as stack:
        busy = start_member(lab, stack, "a", "", "endless")
        free = start_member(lab, stack, "b", "", "own")
        pass_message(busy, free, "before")
        lab.cut("a", "b")
        until_s = time.monotonic() + LEASE_S + 2 * HEARTBEAT_S
        while time.monotonic() < until_s:
            pass_message(busy, free, "during")
        lab["a"].unplug()
        assert next_line(free) == "endless 2"
