"""``zmqcluster topics`` on the factory example: no alarm while it is healthy, and a name for each usual mistake."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from tests.support.node_process import free_port
from tests.support.readme import ROOT
from tests.support.releases import OLD, needs_release

pytestmark = pytest.mark.cluster

FOLDER = ROOT / "examples/factory"
WITHIN_S = 60
Start = Callable[..., subprocess.Popen[str]]

# It computes in the loop of its node, which therefore reads nothing from the link.
RECORDER = """
import asyncio, time, zmqcluster as zc
async def main():
    async with zc.client(), zc.AsyncBus("factory") as bus, bus.subscribe("camera.>") as frames:
        await frames.get()
        time.sleep(600)
asyncio.run(main())
"""
# Each function hangs in a line that ends with its name. The async ones run on the node's loop, and on that of a thread.
HUNG = """
import asyncio, contextlib, queue, threading, time, zmqcluster as zc
def plain():
    queue.Queue().get()  # plain
def streaming():
    yield time.sleep(600)  # streaming
async def awaiting():
    await asyncio.Event().wait()  # awaiting
async def steps():
    yield await asyncio.Event().wait()  # iterating
async def iterating():
    async for _ in steps(): ...
async def elsewhere():
    await asyncio.Event().wait()  # elsewhere
async def blocking():
    time.sleep(600)  # blocking
async def serve_on_this_loop(function):
    async with zc.AsyncBus("factory", name="driver") as bus:
        await bus.serve(function.__name__, function)
        await asyncio.Event().wait()
with zc.Bus("factory", name="driver") as bus:
    for function in (plain, streaming, awaiting, iterating):
        bus.serve(function.__name__, function)
    for function in (elsewhere, blocking):
        threading.Thread(target=asyncio.run, args=(serve_on_this_loop(function),), daemon=True).start()
    while True:
        with contextlib.suppress(zc.CallTimeout, zc.NoMember), bus.stream("streaming", timeout_s=0.2) as items:
            next(items)
        for name in ("plain", "awaiting", "iterating", "elsewhere", "blocking"):
            with contextlib.suppress(zc.CallTimeout, zc.NoMember):
                bus.request(name, timeout_s=0.2)
"""
SCRAPED = """
import sys, zmqcluster as zc
with zc.Bus("factory", name=sys.argv[1], health=sys.argv[2]) as bus:
    bus.publish("heat", 1)
    bus.serve("echo", lambda: "ready")
    print(bus.request("echo"), flush=True)
    bus.wait()
"""


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    def start_program(*arguments: str, python: str = sys.executable) -> subprocess.Popen[str]:
        child = subprocess.Popen([python, *arguments], cwd=FOLDER, stdout=subprocess.PIPE, text=True)
        children.enter_context(child)
        children.callback(child.kill)
        return child

    with tempfile.TemporaryDirectory(prefix="zc-") as folder, ExitStack() as children:
        monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", folder)
        yield start_program


def edited(program: str, *changes: tuple[str, str]) -> tuple[str, str]:
    source = (FOLDER / program).read_text(encoding="utf-8")
    for old, new in changes:
        assert old in source
        source = source.replace(old, new)
    return "-c", source


def topics(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "zmqcluster", "topics", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=WITHIN_S, check=False)


def look_until(kinds: set[str], *arguments: str) -> dict[str, str]:
    """Return the texts of the problems by their kind, once the command finds exactly these kinds."""
    deadline_s = time.monotonic() + WITHIN_S
    while True:
        ended = topics(*arguments)
        if ended.returncode == 0:
            document = json.loads(ended.stdout)
            problems = {each["kind"]: each["text"] for each in document["findings"] if each["is_problem"]}
            if problems.keys() - {"cluster"} == kinds:  # which also has each overload
                return problems
        assert time.monotonic() < deadline_s, ended.stdout + ended.stderr


def test_factory_is_healthy_until_seven_mistakes_are_made(start: Start) -> None:
    start("settings.py", "settings")
    start("camera.py")
    sensor = start("sensor.py")
    grader = start("grader.py")
    analyser = start("analyser.py")
    consumer = start("consumer.py", "one")
    assert analyser.stdout.readline()
    assert any("not graded" not in line for line in consumer.stdout)

    healthy = json.loads(topics("--timeout", "30").stdout)
    assert healthy["findings"] == []
    names = healthy["programs"]
    assert sorted(names.values()) == ["analyser", "camera", "grader", "one", "sensor", "settings"]
    assert [each["name"] for each in healthy["topics"]] == ["camera.belt", "sensor.oven", "settings.interval_s"]
    assert {each["queue"] for each in healthy["subscriptions"]} == {None, "consumers"}
    assert [names[node] for node in healthy["services"][0]["servers"]] == ["grader"]
    link = healthy["links"][0]
    assert (names[link["sender"]], names[link["receiver"]]) == ("camera", "analyser")
    for frames in (link["flows"][0], healthy["topics"][0]):
        assert frames["size_bytes"] / frames["count"] == pytest.approx(640 * 480, abs=100)

    start(*edited("analyser.py", ("analyser", "typo"), ("camera.*", "camrea.*")))
    start(*edited("analyser.py", ("analyser", "astray"), ("factory", "factroy")))
    start(*edited("analyser.py", ("analyser", "slow"), ("latest=True", "backlog_max=250_000")))
    start(*edited("analyser.py", ("analyser", "confused"), ("Frame", "Reading")))
    start("-c", RECORDER)
    sensor.kill()
    grader.kill()
    expected = {
        "mistyped_topic": ["typo", "'camrea.*'", "'camera.belt'"],
        "mistyped_scope": ["astray", "'factroy'", "'factory'"],
        "went_down": ["grader", "sensor"],
        "dead_publisher": ["sensor, the publisher of 'sensor.oven'"],
        "slow_subscriber": ["slow reads 'camera.*'"],
        "no_server": ["nobody serves 'grade'", "one"],
        "wrong_type": ["confused", "from camera to 'camera.belt'", "Reading"],
        "full_link": ["'camera.belt' in 'factory' fills the link from camera"],
        "not_answering": ["client[", "its event loop has been blocked for", "<string>:6 in main"],
    }
    problems = look_until(set(expected), "--timeout", "2")
    for kind, parts in expected.items():
        assert all(part in problems[kind] for part in parts), problems[kind]


def test_line_of_a_hang_is_found_in_a_thread_and_on_either_loop(start: Start) -> None:
    start("-c", HUNG)
    lines = enumerate(HUNG.splitlines(), 1)
    expected = {text.partition("# ")[2]: f"<string>:{number}" for number, text in lines if "# " in text}
    deadline_s = time.monotonic() + WITHIN_S
    hangs: list[dict[str, str]] = []
    while len(hangs) < len(expected):
        assert time.monotonic() < deadline_s, hangs
        hangs = json.loads(topics("--timeout", "30").stdout or "{}").get("hangs", [])
    assert {each["name"]: each["line"].split()[0] for each in hangs} == expected


@needs_release
def test_command_of_the_last_release_reads_our_program(start: Start) -> None:
    assert start("-c", SCRAPED, "oven", f"127.0.0.1:{free_port()}").stdout.readline() == "ready\n"
    document = json.load(start("-m", "zmqcluster", "topics", "--timeout", "30", python=OLD).stdout)
    assert (document["silent"], [each["name"] for each in document["services"]]) == ({}, ["echo"])


@needs_release
def test_program_of_the_last_release_reports_its_traffic(start: Start) -> None:
    start("settings.py", "settings", python=OLD)
    deadline_s = time.monotonic() + WITHIN_S
    while "settings.interval_s" not in topics("--timeout", "30").stdout:
        assert time.monotonic() < deadline_s
    assert look_until(set(), "--timeout", "30") == {}


@pytest.mark.usefixtures("start")
def test_without_a_node_it_says_so() -> None:
    ended = topics()
    assert ended.returncode == 2
    assert f"no node of this host runs in {os.environ['ZMQCLUSTER_RUN_DIR']}:" in ended.stderr


@pytest.mark.parametrize("name", ["oven", "oven@127.0.0.1"])
def test_program_with_only_a_bus_serves_its_metrics(start: Start, name: str) -> None:
    address = f"127.0.0.1:{free_port()}"
    assert start("-c", SCRAPED, name, address).stdout.readline() == "ready\n"
    with closing(HTTPConnection(address, timeout=WITHIN_S)) as connection:
        connection.request("GET", "/metrics")
        assert b'published_messages_total{scope="factory",topic="heat"} 1.0' in connection.getresponse().read()
