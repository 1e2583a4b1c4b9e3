"""``bus.watch_programs`` and ``bus.subscribers`` between real programs. Their times are asserted in the simulator."""

from __future__ import annotations

import select
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.bus.journaled_programs import WITHIN_S, Program, Programs, wait_for
from tests.support.cookie import give_cookie
from tests.support.node_process import free_name
from tests.support.releases import OLD, needs_release

pytestmark = pytest.mark.cluster


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    with Programs("quiet_program", tmp_path) as programs:
        yield programs


def calls(watcher: Program, name: str) -> list[bool]:
    return [is_running for _, _, each, is_running in watcher.journal.find("program") if each == name]


def expect_calls(watcher: Program, name: str, *expected: bool) -> None:
    wait_for(lambda: len(calls(watcher, name)) >= len(expected), f"the calls {expected} for {name}")
    assert calls(watcher, name) == list(expected)


def count(program: Program, *arguments: object) -> list[str]:
    since_s = time.monotonic()
    program.tell("count", *arguments)
    return list(program.expect("subscribers", since_s)[2])


@pytest.mark.parametrize("layout", ["one_host", "two_hosts", "relay", pytest.param("release", marks=needs_release)])
def test_a_controller_follows_the_life_of_a_driver(programs: Programs, layout: str, tmp_path: Path) -> None:
    if layout in ("two_hosts", "relay"):
        give_cookie(tmp_path)
    hub_name = free_name("controller" if layout == "two_hosts" else "hub")
    place: tuple[str, ...] = ()
    driver_place: tuple[str, ...] = ()
    if layout == "two_hosts":
        place = ("listens", hub_name)
        driver_place = ("dials", hub_name)
    elif layout == "relay":
        programs.start("hub", "listens", hub_name, host="middle")
        place = driver_place = ("dials", hub_name)

    def start_driver() -> Program:
        python = OLD if layout == "release" else sys.executable
        return programs.start("driver", *driver_place, host="far" if driver_place else "run", python=python)

    controller = programs.start("controller", *place)
    controller.tell("watch")
    controller.expect("ready")
    driver = start_driver()
    assert count(controller, "driver", 1) == ["driver"]
    assert driver.expect("got")[2] == "counted"
    expect_calls(controller, "driver", True)

    with driver.suspended():
        expect_calls(controller, "driver", True, False)
    expect_calls(controller, "driver", True, False, True)
    driver.process.kill()
    expect_calls(controller, "driver", True, False, True, False)
    assert count(controller, "driver") == []

    driver = start_driver()
    expect_calls(controller, "driver", True, False, True, False, True)
    driver.stop()
    expect_calls(controller, "driver", True, False, True, False, True, False)
    assert calls(controller, "controller") == [True]


@pytest.mark.parametrize("is_listening", [False, True])
def test_the_first_call_of_a_script_finds_all_subscribers(
    programs: Programs, is_listening: bool, tmp_path: Path
) -> None:
    if is_listening:
        give_cookie(tmp_path)
    name = free_name("script")
    place = ("dials", name) if is_listening else ()
    workers = [programs.start(label, *place) for label in ("jobs", "packer")]
    workers[1].tell("join", "jobs")
    workers[0].expect("ready")
    workers[1].expect("joined")
    script = programs.start("script", "listens", name, host="far") if is_listening else programs.start("script")
    assert count(script, "jobs") == ["jobs", "packer"]
    assert [each.expect("got")[2] for each in workers] == ["counted", "counted"]


def test_tools_are_neither_programs_nor_subscribers(programs: Programs) -> None:
    controller = programs.start("controller")
    controller.tell("watch")
    controller.expect("ready")
    command = [sys.executable, "-m", "zmqcluster"]
    tap = subprocess.Popen([*command, "tap", "plant", "t"], env=programs.environment(), stdout=subprocess.PIPE)
    programs.enter_context(tap)
    programs.callback(tap.kill)

    def is_tapped() -> bool:
        assert count(controller, "t") == []
        return bool(select.select([tap.stdout], [], [], 0)[0])

    wait_for(is_tapped, "a line of the tap")
    request = [*command, "request", "plant", "controller", "false"]
    subprocess.run(request, env=programs.environment(), check=True, timeout=WITHIN_S)
    assert count(controller, "t") == []
    assert [event[2] for event in controller.journal.find("program")] == ["controller"]
