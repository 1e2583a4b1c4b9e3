"""Tests of an installed zmqcluster, outside the checkout. ``make dist`` and cibuildwheel run them for each wheel.

``make test-macos`` runs those with the mark ``program``. The programs find their run directories as a user's do.
"""

import contextlib
import importlib
import importlib.metadata
import json
import re
import shlex
import subprocess
import sys
import sysconfig
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import zmqcluster

ROOT = Path(__file__).parents[1]
PACKAGE = Path(zmqcluster.__file__).parent
README = (ROOT / "README.md").read_text(encoding="utf-8")
PROGRAMS = re.findall(r"```python\n(.*?)```", README, re.DOTALL)
REQUEST = re.findall(r"^\$ python -m zmqcluster (.*)", README, re.MULTILINE)[0]
FEED, DESK, ARCHIVE, CHART, PRICER = PROGRAMS
SETTLE = """
import sys
import time
import zmqcluster as zc

def settle(order):
    time.sleep(3)
    print("settled", order.value)

with zc.Bus("market", store="market.db") as bus:
    bus.consume("orders.*", settle, queue="settlement")
    for metal in sys.argv[1:]:
        bus.enqueue("orders.new", metal)  # returns when it is on disk
    bus.wait()
"""
COMMAND = str(Path(sysconfig.get_path("scripts"), "zmqcluster"))
TIMEOUT_S = 600


@pytest.fixture(autouse=True)
def empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def output_of(*command: str, exit_code: int = 0) -> str:
    ran = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert ran.returncode == exit_code, ran.stdout + ran.stderr
    return ran.stdout


@contextlib.contextmanager
def terminal(*arguments: str) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen([sys.executable, "-u", *arguments], stdout=subprocess.PIPE, text=True) as process:
        watchdog = threading.Timer(TIMEOUT_S, process.kill)
        watchdog.start()
        try:
            yield process
        finally:
            watchdog.cancel()
            process.kill()


def test_package_is_the_installed_one_and_has_its_version() -> None:
    assert PACKAGE.parent.samefile(sysconfig.get_path("platlib"))
    assert output_of(COMMAND, "--version") == f"zmqcluster {importlib.metadata.version('zmqcluster')}\n"


def test_every_module_is_compiled() -> None:
    sources = [*PACKAGE.rglob("*.pyx"), *(path.with_suffix(".py") for path in PACKAGE.rglob("*.pxd"))]
    names = [".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts) for path in sources if path.exists()]
    assert "zmqcluster._core" in names
    assert [name for name in names if not str(importlib.import_module(name).__file__).endswith(".so")] == []


@pytest.mark.program
def test_desk_of_the_readme_prints_the_ticks_of_its_feed() -> None:
    Path("feed.py").write_text(FEED, encoding="utf-8")
    Path("desk.py").write_text(DESK, encoding="utf-8")
    with terminal("feed.py"), terminal("desk.py") as desk:
        assert desk.stdout is not None
        assert desk.stdout.readline() == "ticks.gold {'price': 2650}\n"


@pytest.mark.program
def test_chart_of_the_readme_prints_the_stream_of_its_archive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTHONSAFEPATH", raising=False)  # one script imports the other
    Path("archive.py").write_text(ARCHIVE, encoding="utf-8")
    Path("chart.py").write_text(CHART, encoding="utf-8")
    with terminal("archive.py"):
        assert output_of(sys.executable, "chart.py").splitlines()[2:] == ["Close(day=3, price=2653.0)"]


def await_quote(node: str) -> None:
    """Repeat the README's request until that node answers with a price, which it lacks before its first tick."""
    command = [sys.executable, "-m", "zmqcluster", *shlex.split(REQUEST)]
    until_s = time.monotonic() + TIMEOUT_S
    while True:
        ran = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)
        if f"2650, says {node}@" in ran.stdout:
            return
        assert time.monotonic() < until_s, ran.stdout + ran.stderr


@pytest.mark.program
def test_pricer_of_the_readme_survives_the_kill_of_its_node() -> None:
    Path("feed.py").write_text(FEED, encoding="utf-8")
    Path("pricer.py").write_text(PRICER, encoding="utf-8")
    with terminal("feed.py"), terminal("pricer.py", "a") as first:
        await_quote("a")
        with terminal("pricer.py", "b"):
            first.kill()
            await_quote("b")


@pytest.mark.program
def test_stored_orders_are_settled_after_a_kill() -> None:
    Path("settle.py").write_text(SETTLE, encoding="utf-8")
    with terminal("settle.py", "gold", "silver", "tin") as killed:
        assert killed.stdout is not None
        assert killed.stdout.readline() == "settled gold\n"
    unsettled = {"silver", "tin"}
    with terminal("settle.py") as restarted:
        assert restarted.stdout is not None
        while unsettled and (line := restarted.stdout.readline()):
            unsettled.discard(line.split()[1])
    assert unsettled == set()


@pytest.mark.program
def test_demo_counts_every_donation_once() -> None:
    output = output_of(sys.executable, "-m", "zmqcluster", "demo")
    assert "donations count once, and the totals are right to the cent" in output


@pytest.mark.skipif("from-sdist" in sys.prefix, reason="it takes half a minute, so `make dist` runs it for the wheel")
def test_bench_measures_the_bus_and_pyzmq() -> None:
    results = json.loads(output_of(COMMAND, "bench", "--json"))["results"]
    assert [each["workload"] for each in results] == ["publish", "request", "stream"]
    assert all(each[library]["messages_count"] > 0 for each in results for library in ("zmqcluster", "pyzmq"))


def test_pages_are_served_with_all_their_files() -> None:
    from starlette.testclient import TestClient

    from zmqcluster.tools.dashboard.application import dashboard_app
    from zmqcluster.tools.lab.app import lab_app

    for application, folder in (dashboard_app(), "tools/dashboard/page"), (lab_app({}, 5), "tools/lab/page"):
        client = TestClient(application)
        assert "<html" in client.get("/").text
        files = {path.name: path for path in (ROOT / "zmqcluster" / folder).iterdir() if path.suffix != ".html"}
        files |= {f"shared/{path.name}": path for path in (ROOT / "zmqcluster/tools/web/shared").iterdir()}
        assert [name for name, path in files.items() if client.get(name).content != path.read_bytes()] == []


def test_type_checker_sees_the_stubs() -> None:
    wrong = 'async def wrong() -> None:\n    await zc.joined("ten", timeout_s=1)\n    zc.encode()\n'
    Path("pricer.py").write_text(f"{PRICER}\n{wrong}", encoding="utf-8")
    found = output_of(sys.executable, "-m", "mypy", "pricer.py", exit_code=1)
    assert re.findall(r"error: .*\[([\w-]+)\]$", found, re.MULTILINE) == ["arg-type", "call-arg"], found


def test_pytest_finds_the_plugin() -> None:
    test = "async def test_sends(node):\n    zc.send(zc.self(), 1)\n    assert await zc.receive() == 1\n"
    Path("test_own.py").write_text(f"import zmqcluster as zc\n{test}", encoding="utf-8")
    assert "1 passed" in output_of(sys.executable, "-m", "pytest", "test_own.py")


def test_description_has_no_link_that_an_index_cannot_resolve() -> None:
    description = importlib.metadata.metadata("zmqcluster")["Description"]
    assert all(program in description for program in PROGRAMS)
    assert re.findall(r"\]\((?!https://).*?\)", description) == []
