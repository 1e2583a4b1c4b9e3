"""``top``, ``doctor`` and ``ls`` where all programs are clients, whose subscribers lose messages or get none."""

import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.support.command_line.commands import READY_S_MAX, CommandHost, command_host

pytestmark = pytest.mark.cluster

ANALYSER = """
import sys, zmqcluster as zc
with zc.Bus("factory", name="analyser") as bus, bus.subscribe("frames", backlog_max=4), bus.subscribe("temperatur"):
    print(flush=True)
    sys.stdin.read()
"""
STRAY = """
import sys, zmqcluster as zc
with zc.Bus("factroy", name="stray") as bus, bus.subscribe("frames"):
    print(flush=True)
    sys.stdin.read()
"""
CAMERA = """
import sys, zmqcluster as zc
with zc.Bus("factory", name="camera") as bus:
    for _ in range(10):
        bus.publish("frames", bytes(1_000_000))
    bus.publish("temperature", 20)
    print(flush=True)
    sys.stdin.read()
"""


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CommandHost]:
    with command_host(tmp_path_factory.mktemp("run")) as host, ExitStack() as programs:
        for source in (ANALYSER, STRAY, CAMERA):
            command = [sys.executable, "-c", source]
            program = subprocess.Popen(command, env=host.environment(), stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            programs.enter_context(program)
            assert program.stdout and program.stdout.readline()
        deadline_s = time.monotonic() + READY_S_MAX
        while "10 received" not in host.run("top", "analyser", "--once").out:
            assert time.monotonic() < deadline_s
        yield host


def test_top_shows_the_losses_and_the_backlog_of_a_subscriber(host: CommandHost) -> None:
    ran = host.run("top", "analyser", "--once")
    assert ran.lines[0].endswith("  6 dropped messages")
    assert re.search(r"'frames': 10 received, \d waiting \(4.0 MB\), 6 dropped", ran.out)
    assert re.search(r"received 10\.\d MB", ran.out)


def test_top_shows_the_bytes_of_a_publisher(host: CommandHost) -> None:
    output = host.run("top", "camera", "--once").out
    assert "publishes 'frames': 10 so far (10.0 MB)" in output and re.search(r"sent 10\.\d MB", output)


@pytest.mark.parametrize(("arguments", "code"), [((), 20), (("camera",), 0)])
def test_doctor_names_a_mistyped_topic_and_scope(host: CommandHost, arguments: tuple[str, ...], code: int) -> None:
    ran = host.run("doctor", *arguments)
    assert ran.code == code and "nothing is wrong" not in ran.out
    assert re.search(r"problem: .*analyser.*'temperatur'.*'temperature'", ran.out)
    assert re.search(r"problem: .*stray.*'factroy'.*'factory'", ran.out)


def test_doctor_does_not_call_an_empty_host_healthy(host: CommandHost) -> None:
    ran = host.run("doctor", "--run-dir", str(host.elsewhere()))
    assert ran.code == 2 and "no node of this host runs" in ran.err


def test_ls_lists_the_peers_of_a_program(host: CommandHost) -> None:
    assert [line.split("-")[0] for line in host.run("ls", "camera").lines[1:]] == ["analyser", "camera", "stray"]
