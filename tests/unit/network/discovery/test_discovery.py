"""Discovery keeps a node connected to the nodes that it finds. In virtual time."""

import asyncio
import pickle
import re
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import pairwise
from random import Random
from typing import Any

import pytest

from zmqcluster import telemetry
from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.discovery import Address, Discovery, Host
from zmqcluster.network.discovery.static import Static
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.testing.virtual_loop import VirtualLoop

A, B, C, D = (f"{name}@10.0.0.1:71{number:02}" for number, name in enumerate("abcd"))


class FakeNode:
    """Can connect to the nodes in ``reachable``; records each attempt with its time."""

    name, incarnation, endpoints = A, 1, ("tcp://10.0.0.1:7100",)

    def __init__(self, *reachable: str) -> None:
        self.timing = Timing.local()
        self.topologies: list[Discovery] = []
        self.keyring = None
        self.random = Random(1)
        self.reachable = set(reachable)
        self.delay_s: dict[str, float] = {}
        self.unwanted: set[str] = set()
        self.up: list[str] = []
        self.disconnected: list[str] = []
        self.attempts: list[tuple[float, str]] = []
        self.dialled_endpoints: tuple[str, ...] = ()
        self.watchers: list[Callable[[NodeUp | NodeDown], None]] = []

    def nodes(self) -> list[str]:
        return sorted(self.up)

    async def connect(self, node: str, *, timeout_s: float = 7.0, endpoints: tuple[str, ...] = ()) -> bool:
        self.attempts.append((asyncio.get_running_loop().time(), node))
        self.dialled_endpoints = endpoints
        await asyncio.sleep(self.delay_s.get(node, 0.001))
        if node in self.reachable:
            self.up.append(node)
        return node in self.reachable

    def disconnect(self, node: str) -> bool:
        self.disconnected.append(node)
        self.lose(node, nodedown_reasons.DISCONNECT)
        return True

    def last_problem(self, node: str) -> str | None:
        return "no route to host" if node not in self.reachable else None

    def is_wanted(self, node: str, incarnation: int | None = None) -> bool:
        return node not in self.unwanted

    def watch(self, callback: Callable[[NodeUp | NodeDown], None]) -> Callable[[], None]:
        self.watchers.append(callback)
        return lambda: self.watchers.remove(callback)

    def lose(self, node: str, reason: str = nodedown_reasons.CONNECTION_CLOSED) -> None:
        self.up.remove(node)
        for watcher in list(self.watchers):
            watcher(NodeDown(node, reason))

    def attempt_times_s(self, node: str) -> list[float]:
        return [round(when, 3) for when, name in self.attempts if name == node]


class Answers(Discovery):
    """Finds one answer after the other, and repeats the last one. An exception is raised."""

    interval_s = 1.0

    def __init__(self, *answers: Collection[str] | Exception, **options: Any) -> None:
        super().__init__(**options)
        self.answers = list(answers)
        self.calls: list[str] = []

    async def find(self) -> Collection[Address]:
        answer = self.answers[0] if len(self.answers) == 1 else self.answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return {Address(NodeName(name), (f"tcp://{name}",)) for name in answer}

    async def announce(self, host: Host) -> None:
        self.calls.append(f"+{host.name}")

    async def withdraw(self) -> None:
        self.calls.append("-")


@pytest.fixture
def events() -> Iterator[list[tuple[str, str, Any]]]:
    """The telemetry events of discovery, as (event, peer, error)."""
    seen: list[tuple[str, str, Any]] = []
    names = ["zmqcluster.discovery.connected", "zmqcluster.discovery.failed"]
    for name in names:
        telemetry.attach(
            "test", name, lambda event, fields: seen.append((event[21:], fields.get("peer", ""), fields.get("error")))
        )
    yield seen
    for name in names:
        telemetry.detach("test", name)


Start = Callable[[Discovery, FakeNode, float], None]


@pytest.fixture
def run(loop: VirtualLoop) -> Iterator[Start]:
    """Starts a topology, and lets it run for some seconds. After the test it must stop without leaving a task."""
    with ExitStack() as stops:

        def run(topology: Discovery, node: FakeNode, seconds: float) -> None:
            loop.run(topology.start(node))
            stops.callback(lambda: loop.run(topology.stop()))
            loop.run_ms(seconds * 1000)

        yield run
    assert asyncio.all_tasks(loop) == set()


def test_list_with_its_own_name_then_only_missing_nodes_are_connected(run: Start) -> None:
    node, topology = FakeNode(A, B, C), Static([A, B, C])
    node.up.append(C)
    run(topology, node, 60)
    assert [name for _, name in node.attempts] == [B]


def test_empty_list_then_no_attempt(run: Start) -> None:
    node, topology = FakeNode(), Static([])
    run(topology, node, 60)
    assert node.attempts == []


def test_unreachable_node_then_tried_again_with_growing_pauses(run: Start, loop: VirtualLoop) -> None:
    node, topology = FakeNode(), Static([B])
    run(topology, node, 120)
    times = node.attempt_times_s(B)
    pauses = [later - earlier for earlier, later in pairwise(times)]
    retry_s, retry_s_max = node.timing.retry_ms / 1000, node.timing.retry_ms_max / 1000
    assert 0.5 * retry_s < pauses[0] < 1.6 * retry_s
    assert max(pauses) < 1.5 * retry_s_max + 0.1 and len(set(pauses[-5:])) > 1
    assert times[-1] > 110
    node.reachable.add(B)
    loop.run_ms(8_000)
    assert node.nodes() == [B]


def test_slow_node_then_others_are_connected_meanwhile(run: Start) -> None:
    node, topology = FakeNode(C, D), Static([B, C, D])
    node.delay_s[B] = 7.0
    run(topology, node, 0.1)
    assert node.nodes() == [C, D]


def test_lost_connection_then_connected_again_at_once(run: Start, loop: VirtualLoop) -> None:
    node, topology = FakeNode(B), Static([B])
    run(topology, node, 1)
    loop.call_soon(node.lose, B)
    loop.run_ms(node.timing.retry_ms + 10)
    assert node.nodes() == [B]


def test_disconnect_by_the_user_then_connected_again_after_the_next_find(run: Start, loop: VirtualLoop) -> None:
    node, topology = FakeNode(B), Static([B])
    run(topology, node, 1)
    loop.call_soon(node.lose, B, nodedown_reasons.DISCONNECT)
    loop.run_ms(1_000)
    assert node.nodes() == []
    loop.run_ms(5_000)
    assert node.nodes() == [B]


def test_node_that_said_goodbye_then_not_tried_until_it_is_wanted(run: Start, loop: VirtualLoop) -> None:
    node, topology = FakeNode(B), Static([B])
    run(topology, node, 1)
    node.unwanted.add(B)
    loop.call_soon(node.lose, B, nodedown_reasons.LEFT)
    loop.run_ms(60_000)
    assert len(node.attempt_times_s(B)) == 1
    node.unwanted.clear()
    loop.run_ms(6_000)
    assert node.nodes() == [B]


@pytest.mark.parametrize("answer", [OSError("no name server"), []], ids=["a failed lookup", "an empty answer"])
def test_failed_or_empty_find_then_no_disconnect_and_the_next_one_counts(
    answer: Any, run: Start, loop: VirtualLoop, events: list[Any]
) -> None:
    node, topology = FakeNode(B, C), Answers([B], answer, [B, C])
    run(topology, node, 1.5)
    assert node.nodes() == [B]
    loop.run_ms(1_000)
    assert node.nodes() == [B, C]
    assert [event[0] for event in events] == ["connected", *(["failed"] if answer else []), "connected"]


def test_node_no_longer_found_then_not_tried_any_more(run: Start, loop: VirtualLoop) -> None:
    node, topology = FakeNode(), Answers([B], [])
    run(topology, node, 1.5)
    count = len(node.attempts)
    loop.run_ms(60_000)
    assert len(node.attempts) <= count + 1


def test_attempts_then_a_telemetry_event_each(run: Start, events: list[Any]) -> None:
    node, topology = FakeNode(C), Static([B, C])
    run(topology, node, 0.02)
    assert sorted(events) == [("connected", C, None), ("failed", B, "no route to host")]


def test_own_connect_and_list_nodes_then_used_instead_of_the_node(run: Start, events: list[Any]) -> None:
    asked: list[str] = []

    async def connect(name: str) -> bool:
        asked.append(name)
        if name == C:
            raise OSError("no route")
        return True

    node, topology = FakeNode(B), Answers([B, C, D], connect=connect, list_nodes=lambda: [D, *asked])
    run(topology, node, 0.02)
    assert (asked, node.attempts) == ([B, C], [])
    assert [(event, peer) for event, peer, _ in events] == [("connected", B), ("failed", C)]


def test_endpoints_of_an_address_then_dialled(run: Start) -> None:
    node, topology = FakeNode(B), Answers([B])
    run(topology, node, 0.1)
    assert node.dialled_endpoints == (f"tcp://{B}",)


def test_start_and_stop_then_announced_and_withdrawn(run: Start, loop: VirtualLoop) -> None:
    node, topology = FakeNode(), Answers([])
    run(topology, node, 3)
    loop.run(topology.stop())
    loop.run(topology.stop())
    assert topology.calls == [f"+{A}", "-", "-"] and node.watchers == []


# --- nodes that are no longer found


def answers_of(texts: str) -> list[Any]:
    """``"bc b !"`` is three answers: B and C, then B, then a failure. ``-`` is an empty one."""
    names = {"a": A, "b": B, "c": C, "d": D}
    return [
        OSError("no answer") if text == "!" else [names[each] for each in text.strip("-")] for text in texts.split()
    ]


@pytest.mark.parametrize(
    ("answers", "disconnected"),
    [
        ("bc b b bc b b bc", []),  # never three in a row
        ("bc b b b", [C]),
        ("bc b b b b b b", [C]),  # once
        ("bc b ! - b ! b bc", [C]),  # a failure and an empty answer say nothing about C
        ("bc ! ! ! ! - - - -", []),
        ("abc a a a a", []),  # a node that hears only itself has lost its network, or its partner the records
        ("b b b b b", []),  # C was connected by other means
    ],
)
def test_node_missing_in_three_answers_in_a_row_then_disconnected_if_asked_for(
    answers: str, disconnected: list[str], run: Start
) -> None:
    node, topology = FakeNode(B, C), Answers(*answers_of(answers), prune_after=3)
    node.up.append(C)
    run(topology, node, len(answers.split()) + 0.5)
    assert node.disconnected == disconnected


def test_no_pruning_asked_for_then_a_missing_node_stays_connected(run: Start) -> None:
    node, topology = FakeNode(B, C), Answers([B, C], [B])
    run(topology, node, 100)
    assert node.nodes() == [B, C]


def test_another_topology_finds_the_node_then_not_disconnected(run: Start) -> None:
    node, other, topology = FakeNode(B, C), Static([C]), Answers([B, C], [B], prune_after=1)
    node.topologies = [other, topology]
    run(other, node, 0.5)
    run(topology, node, 10)
    assert node.nodes() == [B, C]


# --- options


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"intervall_s": 1}, "did you mean interval_s?"),
        ({"answer": 1}, "did you mean answers?"),
        ({"zzz": 1}, "no option 'zzz'"),
        ({"interval_s": 0}, "above 0"),
        ({"interval_s": "5"}, "above 0"),
        ({"prune_after": 0}, "from 1"),
    ],
)
def test_wrong_option_then_config_error_that_says_which_is_right(options: dict[str, Any], advice: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(advice)):
        Answers([], **options)


def test_topology_may_be_a_frozen_dataclass() -> None:
    @dataclass(frozen=True)
    class Fixed(Discovery):
        names: tuple[str, ...]

        async def find(self) -> Collection[str]:
            return self.names

    assert Fixed((A,)).names == (A,)


def test_topology_that_was_given_a_generator_can_be_pickled() -> None:
    """As when it is passed to a child process."""
    topology = Static(f"shop@10.0.0.{number}" for number in (1, 2))
    assert asyncio.run(pickle.loads(pickle.dumps(topology)).find()) == asyncio.run(topology.find())
