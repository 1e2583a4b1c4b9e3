"""Failure detection among OS processes on loopback: killed, stopped, and with a blocked loop.

The rows ``detect.*`` of the benchmarks have the times.
"""

import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.node_process import WITHIN_S, NodeProcess, free_name

pytestmark = pytest.mark.cluster

HANG_S = 5.0
Start = Callable[[str], NodeProcess]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    started: list[NodeProcess] = []

    def start(name: str) -> NodeProcess:
        started.append(NodeProcess(name, tmp_path))
        return started[-1]

    yield start
    for node in started:
        node.__exit__(None, None, None)


def test_kill_9_then_node_down_without_waiting_for_the_silence(start: Start) -> None:
    a, b = start(free_name("a")), start(free_name("b"))
    assert a.ask(f"connect {b.name}") == "True"
    b.kill()
    assert a.expect("down") == f"down {b.name} connection_closed"


def test_stopped_process_then_suspect_and_then_down(start: Start) -> None:
    a, b = start(free_name("a")), start(free_name("b"))
    assert a.ask(f"connect {b.name}") == "True"
    b.signal(signal.SIGSTOP)
    try:
        assert a.expect("down") == f"down {b.name} silence"
        assert a.log().index(f"nothing from {b.name}") < a.log().index(f"no sign of life from {b.name}")
    finally:
        b.signal(signal.SIGCONT)


def test_loops_blocked_for_5_s_then_stalled_not_down_and_the_stack_is_logged(start: Start) -> None:
    """One node computes in Python, one is in a C function that keeps the GIL. The third one observes both."""
    a, b, c = (start(free_name(name)) for name in "abc")
    for one, other in ((a, c), (b, c), (a, b)):
        assert one.ask(f"connect {other.name}") == "True"
    a.ask(f"compute {HANG_S}")
    b.ask(f"hold {HANG_S}")
    for state in ("stalled", "up"):
        deadline_s = time.monotonic() + WITHIN_S
        while (states := {c.ask(f"state {peer.name}") for peer in (a, b)}) != {state}:
            assert time.monotonic() < deadline_s, states
            time.sleep(0.01)
    assert a.ask("nodes").split() == sorted([b.name, c.name]) and b.ask("nodes").split() == sorted([a.name, c.name])
    assert not [event for node in (a, b, c) for event in node.events() if event.startswith("down")]
    for node, hang in ((a, "in compute"), (b, "in hold_the_gil")):
        for text in ("has been blocked", hang, "has resumed"):
            node.await_log(text)
