"""Flow control between OS processes: a slow node pauses the processes that send to it, and no others."""

import asyncio
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.support.loops import on_loop
from tests.support.node_process import ROOT, free_name
from tests.support.nodes.flow_node import GROWN_BYTES_MAX, SENDERS_COUNT
from tests.support.nodes.socket_cluster import SocketCluster
from tests.support.nodes.socket_cluster import cluster as cluster
from tests.support.platforms import needs_proc
from tests.support.transport.target_node import Counter, TargetNode
from zmqcluster.errors import NoConnectionError

PROGRAM = [sys.executable, "-m", "tests.support.nodes.flow_node"]
ROOM_BYTES = 150 << 20  # enough for libzmq, which ends the process if it gets no memory


@contextmanager
def serving(name: str) -> Iterator[str]:
    with subprocess.Popen(
        [*PROGRAM, "serve", name], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as child:
        assert child.stdout is not None and child.stdin is not None
        assert child.stdout.readline() == "ready\n"
        yield name
        child.stdin.close()
        assert child.wait(20) == 0


def report_of(*words: str) -> dict[str, Any]:
    run = subprocess.run([*PROGRAM, *words], cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert run.returncode == 0, run.stderr
    report: dict[str, Any] = json.loads(run.stdout)
    return report


@needs_proc
def test_peer_does_not_read_then_its_senders_pause_and_other_calls_are_answered(tmp_path: Path) -> None:
    """The slow peer resumes only after the calls to the other one have been answered."""
    resume = tmp_path / "resume"
    with ExitStack() as peers:
        slow, other = (peers.enter_context(serving(free_name(name))) for name in ("slow", "other"))
        peers.callback(resume.touch)
        report = report_of("flood", free_name("sender"), slow, other, str(resume))
    assert report["received"] == report["sent"] > 0
    assert report["grown_bytes"] < GROWN_BYTES_MAX
    assert report["sink_grown_bytes"] < GROWN_BYTES_MAX
    assert report["paused_count"] == SENDERS_COUNT
    assert report["downs"] == []


def test_message_of_a_hundred_megabytes_then_other_calls_overtake_it_and_no_node_down() -> None:
    with serving(free_name("receiver")) as receiver:
        report = report_of("bulk", free_name("sender"), receiver, str(100 * 1000 * 1000))
    assert report["downs"] == []
    assert report["overtaking_count"] >= 3  # a call waits behind a few windows at most, of 8 MiB each


@needs_proc
@on_loop
async def test_message_exceeds_memory_then_the_session_ends_and_the_next_one_works(
    cluster: SocketCluster,
) -> None:
    with TargetNode(cookie="x", room_bytes=ROOM_BYTES) as target:
        node = await cluster.start("a", cookie="x")
        assert await node.connect(target.name)
        outcomes: asyncio.Queue[object] = asyncio.Queue()

        async def ask(size_bytes: int) -> None:
            try:
                outcomes.put_nowait(len(await Counter.at(("counter", target.name)).echo(bytes(size_bytes))))  # type: ignore[arg-type]
            except NoConnectionError as error:
                outcomes.put_nowait(error.node)

        for size_bytes in (100 << 20, 1_000):
            node.scheduler.spawn(ask(size_bytes))
            assert await outcomes.get() == (target.name if size_bytes > 1_000 else size_bytes)
        assert "a frame could not be taken: MemoryError()" in target.log()
