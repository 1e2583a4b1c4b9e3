"""Child processes work as in a plain script, and do not act on the node that made them, with or without uvloop."""

import contextlib
import os
import select
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.command_line.commands import READY_S_MAX, CommandHost
from tests.support.node_process import ROOT, free_port
from zmqcluster.network.transport.run_directory import BLOCKED_SUFFIX

pytestmark = pytest.mark.cluster

PLACES = ("step", "handler", "thread", "main")


class Program:
    """tests/support/runtime/forking_program.py, in a process group of its own."""

    def __init__(self, host: str, loop: str, environment: dict[str, str], log: Path) -> None:
        self.log = log
        command = [sys.executable, "-m", "tests.support.runtime.forking_program", host, loop]
        with log.open("wb") as errors:
            pipe = subprocess.PIPE
            self.process = subprocess.Popen(
                command, 0, stdin=pipe, stdout=pipe, stderr=errors, env=environment, cwd=ROOT, process_group=0
            )

    def ask(self, line: str) -> str:
        assert self.process.stdin is not None
        self.process.stdin.write(f"{line}\n".encode())
        return self.answer()

    def answer(self) -> str:
        assert self.process.stdout is not None
        assert select.select([self.process.stdout], [], [], READY_S_MAX)[0], self.log.read_text()
        return self.process.stdout.readline().decode().strip() or f"it has ended: {self.log.read_text()}"

    def close(self) -> None:
        with self.process, contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)


Start = Callable[..., Program]


@pytest.fixture(params=["asyncio", "uvloop"])
def start(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Start]:
    pytest.importorskip(request.param)
    tmp_path.chmod(0o700)
    name, store = f"a@127.0.0.1:{free_port()}", str(tmp_path / "store.db")
    with contextlib.ExitStack() as programs:

        def start(host: str, **settings: str) -> Program:
            defaults = {"ZMQCLUSTER_NAME": name, "ZMQCLUSTER_STORE": store}
            environment = CommandHost(tmp_path).environment(**(defaults | settings))
            program = Program(host, request.param, environment, tmp_path / "log")
            return programs.enter_context(contextlib.closing(program))

        yield start


def lasting_files(run_dir: Path) -> set[Path]:
    """Return all files but that of the watchdog, which comes and goes as the program blocks its loop for a child."""
    return {path for path in run_dir.rglob("*") if path.suffix != BLOCKED_SUFFIX}


def test_signals_end_the_children_and_not_the_node(start: Start) -> None:
    program = start("run")
    expected = {
        "pool": "[1, 2]",
        "executor": "3",
        "terminate": "-15",
        "terminate_at_birth": "-15",
        "interrupt": "7",
        "own_handler": "-15",
        "program": "-15",
        "blocked_signals": "0",
    }
    for place in PLACES:
        assert {name: program.ask(f"{place} {name}") for name in expected} == expected, place
    assert program.ask("loop program") == "-15"
    program.process.terminate()
    assert program.process.wait(READY_S_MAX) == 0


def test_beside_running_a_child_keeps_the_handler_of_the_host(start: Start) -> None:
    program = start("running")
    for place in PLACES:
        assert program.ask(f"{place} own_handler") == "9", place


@pytest.mark.parametrize("host", ["run", "running"])
def test_child_that_leaves_the_code_of_the_program_ends_there(start: Start, tmp_path: Path, host: str) -> None:
    program = start(host)
    assert program.ask("handler blocked_signals") == "0"
    files = lasting_files(tmp_path)
    host_places = ("thread",) if host == "running" else ()  # there ``to_thread`` uses the program's own executor
    places = [place for place in (*PLACES, "async_step", "task") if place not in host_places]
    for place in places:
        assert [program.ask(f"{place} {name}") for name in ("exits", "raises", "own_node")] == ["5", "1", "6"], place
    assert program.log.read_text().count("ValueError: invalid literal") == len(places)
    returning = [place for place in ("step", "thread", "handler", "task") if place in places]
    assert [program.ask(f"{place} returns") for place in returning] == ["0"] * len(returning)
    assert program.ask("task returns_beside_process") == "0"
    assert program.ask("waiting_handler returns") == "1"
    assert "end the child with sys.exit()" in program.log.read_text()
    assert lasting_files(tmp_path) == files


def test_child_takes_nothing_from_the_selector_of_the_node(start: Start) -> None:
    program = start("run")
    assert program.ask("task exits_beside_input") == "waiting"
    assert program.ask("main executor") == "5"
    assert program.answer() == "3"
    program.process.terminate()
    assert program.process.wait(READY_S_MAX) == 0


def test_killed_node_restarts_beside_its_child(start: Start) -> None:
    health = f"127.0.0.1:{free_port()}"
    killed = start("run", ZMQCLUSTER_HEALTH=health)
    assert killed.ask("thread daemon") == "left behind"
    killed.process.kill()
    killed.process.wait()
    assert start("run", ZMQCLUSTER_HEALTH=health).ask("step executor") == "3"


def test_ctrl_c_interrupts_the_child_and_counts_once_for_the_node(start: Start) -> None:
    program = start("run")
    assert program.ask("step busy_child") == "waiting"
    os.killpg(program.process.pid, signal.SIGINT)
    assert program.process.wait(READY_S_MAX) == 0
    log = program.log.read_text()
    assert log.count("KeyboardInterrupt") == 1 and "again" not in log


SELECTORS_OF_THE_PROGRAM = """
import asyncio, os, select
import zmqcluster as zc

selectors, codes = [], []

def new_loop():
    selectors.extend([select.epoll(), select.epoll()])  # as another thread may at this moment
    return asyncio.new_event_loop()

def check_in_child(is_intact):
    if not (pid := os.fork()):
        try:
            os._exit(0 if is_intact() else 1)
        finally:
            os._exit(2)
    codes.append(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))

async def main():
    kept, closed = selectors
    reader, writer = os.pipe()
    reused = os.dup2(writer, closed.fileno())
    check_in_child(lambda: os.write(reused, b"x"))
    kept.register(reader)
    await asyncio.to_thread(check_in_child, lambda: kept.poll(0))

zc.run(main, name=None, loop_factory=new_loop)
assert codes == [0, 0], codes
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs epoll")
def test_child_keeps_the_descriptors_that_the_program_opened_while_the_loop_was_made(tmp_path: Path) -> None:
    run_script(SELECTORS_OF_THE_PROGRAM, tmp_path)


def run_script(source: str, run_dir: Path) -> None:
    environment = CommandHost(run_dir).environment()
    subprocess.run([sys.executable, "-c", source], env=environment, cwd=ROOT, timeout=READY_S_MAX, check=True)
