"""The arrays of ``copy=False`` never change, whatever happens to their publisher, their Bus and their process."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.node_process import ROOT
from tests.support.releases import NEW, OLD, needs_release
from zmqcluster.network.transport.shared_memory.segments import IS_SUPPORTED

pytestmark = pytest.mark.skipif(not IS_SUPPORTED, reason="needs Linux")


class Program(subprocess.Popen[str]):
    def ask(self, expression: str) -> str:
        assert self.stdout is not None
        print(expression, file=self.stdin, flush=True)
        answer = str(self.stdout.readline().strip())
        assert answer, f"{expression} has ended the program"
        return answer

    def send(self, numbers: range, *readers: Program, options: str = "") -> None:
        for number in numbers:
            self.ask(f"publish({number}, {options})")
            for reader in readers:
                assert reader.ask("keep(1)") == f"[{number}]"

    def warm_up(self, *readers: Program) -> None:
        """The first frames may take the socket, while shared memory is offered."""
        self.send(range(3), *readers)
        for reader in readers:
            reader.ask("kept.clear()")


Start = Callable[..., Program]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("ZMQCLUSTER_", "XDG_"))}
    environment.update(HOME=str(tmp_path), ZMQCLUSTER_RUN_DIR=str(tmp_path / "run"), OPENBLAS_NUM_THREADS="1")

    def start(first: str = "None", python: str = NEW, **settings: str) -> Program:
        command = [python, "-P", str(ROOT / "tests/support/bus/view_program.py")]
        program = Program(command, env=environment | settings, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stack.enter_context(program)
        stack.callback(program.kill)
        program.ask(first)
        return program

    with ExitStack() as stack:
        yield start


@pytest.mark.always
def test_views_outlast_a_fork_the_publisher_and_the_bus(start: Start) -> None:
    reader = start("subscribe(copy=False)")
    publisher = start()
    publisher.warm_up(reader)
    publisher.send(range(10, 15), reader, options="headers={'camera': 'left'}")
    assert {10, 11} <= set(eval(reader.ask("shared()")))
    child_fd = reader.ask("fork()")
    reader.ask("kept.clear()")
    publisher.send(range(20, 30), reader)  # into the slots of the child's frames
    assert reader.ask(f"os.close({child_fd}) or os.wait()[1]") == "0"
    publisher.kill()
    publisher.wait()
    reader.ask("bus.close()")
    assert reader.ask("20 in shared(), is_intact()") == "(True, True)"
    assert reader.ask("os.close(fork()) or os.wait()[1]") == "0"
    assert reader.ask("kept.clear() or segments()") == "[]"


def test_a_reader_that_keeps_a_thousand_frames_costs_nobody_else(start: Start) -> None:
    keeper, quick = readers = [start("subscribe(copy=False)") for _ in range(2)]
    publisher = start()
    publisher.warm_up(*readers)
    for number in range(1000):
        quick.ask("kept.clear()")
        publisher.send(range(number, number + 1), *readers)
    assert quick.ask("shared()") == "[999]"
    assert keeper.ask("len(kept), len(shared()), is_intact()") == "(1000, 3, True)"
    keeper.kill()
    publisher.send(range(10), quick)
    assert quick.ask("is_intact()") == "True"


def test_views_of_the_own_frames_outlast_forks_and_the_bus(start: Start) -> None:
    reader = start("subscribe(latest=True)")
    publisher = start()
    publisher.warm_up(reader)
    assert publisher.ask("fork_while_reading(20)") == "{0}"
    publisher.ask("kept.clear() or keep_own(7) or publish(*range(10)) or bus.close()")
    assert publisher.ask("shared(), is_intact()") == "([7, 7, 7], True)"
    assert publisher.ask("os.close(fork()) or os.wait()[1]") == "0"


def test_latest_queues_sockets_replays_and_retained_values(start: Start) -> None:
    readers = [start(f"subscribe(copy=False, {option})") for option in ("latest=True", "queue='q'")]
    readers.append(start("subscribe(copy=False)", ZMQCLUSTER_SHARED_MEMORY="false"))
    publisher = start()
    publisher.warm_up(*readers)
    publisher.send(range(5, 6), *readers, options="retain=True")
    assert [each.ask("shared(), is_intact()") for each in readers] == ["([5], True)", "([5], True)", "([], True)"]
    assert start("subscribe(copy=False)").ask("keep(1), is_intact()") == "([5], True)"
    publisher.ask("bus.publish('short', numpy.ones(5000))")
    replayed = "bus.subscribe('short', past_s=100, copy=False).__enter__().get().value"
    assert readers[0].ask(f"{replayed}.flags.writeable") == "False"


@needs_release
def test_the_last_release_sends_and_reads_frames_at_any_offset(start: Start) -> None:
    new, old = programs = [start("subscribe(copy=False)"), start("subscribe()", OLD)]
    for publisher in programs:
        for offset in range(8):
            publisher.send(range(offset, offset + 1), *programs, options=f"headers={{'a': 'x' * {offset}}}")
    assert new.ask("is_intact()") == old.ask("is_intact(writeable=True)") == "True"
