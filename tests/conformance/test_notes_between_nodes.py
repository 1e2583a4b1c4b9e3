"""Values between nodes: fields travel by name, and times with their zones."""

from collections import deque
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import zmqcluster as zc
from tests.support.nodes.memory_cluster import A, B, MemoryCluster
from tests.support.nodes.memory_cluster import cluster as cluster
from tests.support.program_releases import Releases
from tests.support.program_releases import release as release
from zmqcluster.native.notes import Undecoded
from zmqcluster.runtime.node import Node

BERLIN = ZoneInfo("Europe/Berlin")


@zc.message(tag="test.notes.Meeting")
@dataclass(frozen=True)
class Meeting:
    at: datetime
    memo: str = field(default="", compare=False)


class Echo(zc.GenServer):
    def init(self, seen: list[Any]) -> None:
        self.seen = seen

    @zc.call
    def echo(self, value: Any, *, other: Any = None) -> Any:
        self.seen.append(value if other is None else other)
        return value

    @zc.cast
    def note(self, value: Any) -> None:
        self.seen.append(value)


def on(cluster: MemoryCluster, node: Node, main: Any) -> None:
    node.scheduler.spawn(main)
    cluster.loop.run_ms(50)


@pytest.mark.parametrize("is_connected", [True, False], ids=["connected", "pending"])
def test_notes_arrive_with_every_kind_of_message(cluster: MemoryCluster, is_connected: bool) -> None:
    here, there = cluster.node(A), cluster.node(B)
    inbox, seen = cluster.inbox(there)
    on(cluster, there, Echo.start(seen, name="echo"))
    if is_connected:
        cluster.joined(here, there)
    meeting = Meeting(datetime(2027, 3, 22, 9, tzinfo=BERLIN), "bring tea")

    async def send() -> None:
        echo = Echo.at(("echo", B))
        zc.send(inbox, meeting)
        echo.note(meeting)
        await echo.echo([meeting] * 2000, other=meeting)  # a long envelope
        here.publish("news", meeting)

    there.subscribe("news", inbox)
    on(cluster, here, send())
    seen[-1] = seen[-1].message
    assert seen == [meeting] * 4
    assert [(each.at.tzinfo, each.memo) for each in seen] == [(BERLIN, "bring tea")] * 4


def test_argument_and_reply_of_another_release_arrive_by_name(cluster: MemoryCluster, release: Releases) -> None:
    """The next release begins while the call is on its way, because one interpreter has one release at a time."""
    kind = "@zc.message\n@dataclass(frozen=True)\nclass Transfer:\n    {}: str\n    {}: str\n    {}\n"
    here, there = cluster.node(A), cluster.node(B)
    cluster.joined(here, there)
    seen: list[Any] = []
    on(cluster, there, Echo.start(seen, name="echo"))
    first = release(kind.format("payer", "payee", "fee: int = 1"))

    async def call() -> None:
        waiting = Echo.at(("echo", B)).echo(first.Transfer("ada", "bob"))  # it is encoded here
        release(kind.format("payee", "payer", "memo: str = ''"))
        seen.append(await waiting)

    on(cluster, here, call())
    assert [vars(each) for each in seen] == [{"payer": "ada", "payee": "bob", "memo": ""}] * 2


def test_exit_reason_that_the_peer_cannot_read_arrives_as_text(cluster: MemoryCluster) -> None:
    reason = Undecoded(zc.encode(deque([1])).replace(b"deque", b"queue"))
    here, there = cluster.node(A), cluster.node(B)
    cluster.joined(here, there)
    pid, _ = cluster.inbox(here)
    reasons: list[Any] = []

    async def watch() -> None:
        zc.monitor(pid)
        reasons.append((await zc.receive()).reason)

    async def end() -> None:
        zc.exit(pid, reason)

    on(cluster, there, watch())
    on(cluster, here, end())
    assert len(reasons) == 1 and "unknown tag 'python.queue'" in reasons[0]
