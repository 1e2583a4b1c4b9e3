"""Nodes on uvloop behave as on asyncio's own loop."""

import asyncio
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.node_process import NodeProcess, free_name

pytest.importorskip("uvloop")
pytestmark = pytest.mark.cluster



@pytest.fixture
def pair(tmp_path: Path) -> Iterator[tuple[NodeProcess, NodeProcess]]:
    names = [free_name(letter) for letter in "ab"]
    options = {"topology": ",".join(names), "loop": "uvloop"}
    with NodeProcess(names[0], tmp_path, **options) as a, NodeProcess(names[1], tmp_path, **options) as b:
        a.expect("up")
        b.expect("up")
        yield a, b


def test_100_000_messages_arrive_in_order(pair: tuple[NodeProcess, NodeProcess]) -> None:
    a, b = pair
    a.tell(f"flood {b.name} 100000")
    assert [b.expect("message") for _ in range(2)] == ["message 1", "message 100000"]


def test_blocked_loop_then_stalled_without_nodedown(pair: tuple[NodeProcess, NodeProcess]) -> None:
    a, b = pair
    a.ask("hold 1.5")
    while b.ask(f"state {a.name}") != "stalled":
        assert not a.lines[-1].startswith("down")
    assert a.ask("nodes") == b.name
    assert b.events() == ["up a"]


@pytest.mark.parametrize(("number", "reason"), [(signal.SIGTERM, "left"), (signal.SIGKILL, "connection_closed")])
def test_node_ends_then_nodedown_with_the_reason(
    pair: tuple[NodeProcess, NodeProcess], number: signal.Signals, reason: str
) -> None:
    a, b = pair
    a.signal(number)
    assert b.expect("down") == f"down {a.name} {reason}"


def test_run_uses_uvloop_unless_loop_factory_is_given() -> None:
    async def loop_module() -> str:
        return type(asyncio.get_running_loop()).__module__

    assert zc.run(loop_module).startswith("uvloop")
    assert zc.run(loop_module, loop_factory=asyncio.new_event_loop).startswith("asyncio")
