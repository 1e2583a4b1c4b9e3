"""The dashboard in a real browser, beside programs of examples/factory. The tests build on each other."""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.web.browser import OpenPage, chromium, expect, open_page

pytestmark = pytest.mark.cluster

FACTORY = Path(__file__).parents[3] / "examples" / "factory"
SHOWN_MS_MAX = 60_000  # of a browser and the programs, on a busy machine
PANEL = """
import zmqcluster as zc
with zc.Bus("factory", name="panel") as bus, bus.subscribe("sensor.ovn"):
    bus.publish("&lt;<img/src=x\\u202e" + 200 * "x", 1)
    bus.wait()
"""
DRIVER = """
import contextlib, time, zmqcluster as zc
with zc.Bus("factory", name="driver") as bus, bus.subscribe("<img gap", backlog_max=1) as messages:
    bus.publish("<img gap", 1)
    bus.publish("<img gap", 2)
    bus.serve("<img move", lambda: time.sleep(600))
    while True:
        with contextlib.suppress(zc.CallTimeout):
            bus.request("<img move", timeout_s=0.5)
"""
STUCK = """
import threading, time, zmqcluster as zc
with zc.Bus("factory", name="model") as bus:
    bus.serve("infer", lambda: time.sleep(600), concurrency=3)
    for _ in range(3):
        threading.Thread(target=lambda: bus.request("infer", timeout_s=600)).start()
    bus.wait()
"""

Programs = dict[str, subprocess.Popen[str]]


def start(*arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen([sys.executable, *arguments], cwd=FACTORY, stdout=subprocess.PIPE, text=True)


def first_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return str(process.stdout.readline().strip())


def kill(process: subprocess.Popen[str]) -> None:
    process.kill()
    process.communicate()


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Programs]:
    folder = tmp_path_factory.mktemp("run")
    folder.chmod(0o700)
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("ZMQCLUSTER_RUN_DIR", str(folder))
        started = {name: start(f"{name}.py", name) for name in ("settings", "grader", "sensor", "consumer")}
        yield started
        for process in started.values():
            kill(process)


@pytest.fixture(scope="module")
def opened(programs: Programs) -> Iterator[OpenPage]:
    for _ in range(4):  # only a publisher with several messages is missed when it dies
        assert "reading" in first_line(programs["consumer"])
    programs["dashboard"] = start("-m", "zmqcluster", "dashboard", "--port", "0")
    with chromium() as browser:
        opened = open_page(browser, first_line(programs["dashboard"]), viewport={"width": 390, "height": 800})
        expect(opened.page.locator("#sentences")).to_have_text("All is well: 4 programs run.", timeout=SHOWN_MS_MAX)
        yield opened


def test_the_picture_shows_who_sends_to_whom_and_nothing_asks_for_workers(opened: OpenPage) -> None:
    page = opened.page
    expect(page.locator(".program.senders")).to_have_text(["sensor", "settings", "consumer"], timeout=SHOWN_MS_MAX)
    expect(page.locator(".flow b")).to_have_text(["sensor.oven", "settings.interval_s", "grade"], timeout=SHOWN_MS_MAX)
    expect(page.locator(".program.receivers")).to_have_text(["consumer", "grader"], timeout=SHOWN_MS_MAX)
    expect(page.locator(".flow").first).to_contain_text("B/s", timeout=SHOWN_MS_MAX)
    expect(page.locator("#topics td").first).to_have_text("sensor.oven", timeout=SHOWN_MS_MAX)
    expect(page.locator("#picture")).to_be_hidden()
    expect(page.get_by_role("searchbox")).to_be_hidden()
    assert "worker" not in page.locator(".tables").inner_text()
    page.locator(".program.receivers").last.dispatch_event("click")
    expect(page.get_by_role("dialog")).to_contain_text("OS process", timeout=SHOWN_MS_MAX)
    page.keyboard.press("Escape")


def test_a_mistyped_topic_is_in_the_headline_and_a_topic_is_text(opened: OpenPage, programs: Programs) -> None:
    programs["panel"] = start("-c", PANEL)
    page = opened.page
    expect(page.locator("#sentences")).to_contain_text("panel to 'sensor.ovn'", timeout=SHOWN_MS_MAX)
    for part in ("#flows", "#topics", "#findings"):
        expect(page.locator(part)).to_contain_text("&lt;<img/src=x\\u202e", timeout=SHOWN_MS_MAX)
    expect(page.locator("#bus img")).to_have_count(0)
    assert page.evaluate("document.documentElement.scrollWidth") == 390


def test_a_hang_is_in_the_headline_and_timeouts_and_gaps_are_in_tables(opened: OpenPage, programs: Programs) -> None:
    programs["driver"] = start("-c", DRIVER)
    page = opened.page
    expect(page.locator("#sentences")).to_contain_text("driver hangs in the service '<img move'", timeout=SHOWN_MS_MAX)
    expect(page.locator("#sentences")).to_contain_text("<string>:6 in <lambda>")
    expect(page.locator("#sentences")).not_to_contain_text("handle_call")
    expect(page.locator("#services tbody tr").first).to_contain_text("<img move")
    expect(page.locator("#services .look")).to_have_count(2)
    expect(page.locator("#services tbody tr").last).to_contain_text(re.compile(r"grade.* m?s"))
    expect(page.locator("#gaps tbody tr")).to_contain_text(["<img gapdriver"])
    assert page.evaluate("document.documentElement.scrollWidth") == 390
    kill(programs.pop("driver"))


def test_a_service_whose_calls_do_not_end_is_not_idle(opened: OpenPage, programs: Programs) -> None:
    programs["model"] = start("-c", STUCK)
    expect(opened.page.locator(".flow", has_text="infer")).to_contain_text("3 running", timeout=SHOWN_MS_MAX)
    kill(programs.pop("model"))


def test_a_killed_publisher_is_in_the_headline(opened: OpenPage, programs: Programs) -> None:
    kill(programs.pop("sensor"))
    expect(opened.page.locator("#sentences")).to_contain_text("Dead publisher: sensor", timeout=SHOWN_MS_MAX)


def test_the_page_finds_the_bus_again_after_all_programs_have_ended(opened: OpenPage, programs: Programs) -> None:
    for name in sorted(programs.keys() - {"dashboard"}):
        kill(programs.pop(name))
    headline = opened.page.locator("#sentences")
    expect(headline).to_contain_text("No node can be reached", timeout=SHOWN_MS_MAX)
    programs["settings"] = start("settings.py", "settings")
    expect(opened.page.locator("#nodes")).to_contain_text("settingsup", timeout=SHOWN_MS_MAX)
    expect(headline).to_contain_text("went down")
    expect(headline).not_to_contain_text("settings")
    assert opened.errors == []


@pytest.mark.parametrize("names", [(), ("settings",)])
def test_the_command_waits_for_a_program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, names: tuple[str]) -> None:
    tmp_path.chmod(0o700)
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path))
    command = [sys.executable, "-m", "zmqcluster", "dashboard", *names, "--port", "0"]
    with ExitStack() as processes:
        dashboard = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        processes.callback(kill, dashboard)
        assert first_line(dashboard).startswith("waiting for")
        processes.callback(kill, start("settings.py", "settings"))
        assert any(line.startswith("http://") for line in dashboard.stdout or ())
