"""The campaign of broadcasts between real processes: nodes and clients that are routed, plain, or of the last release.

tests/simulation/bus/broadcast_faults.py describes the checks. For other seeds, set ``BROADCAST_SEEDS="1 2 3"``.
"""

from __future__ import annotations

import json
import os
import random
import signal
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from fnmatch import fnmatch
from functools import partial
from math import inf
from pathlib import Path
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.bus.broadcast_checks import Reception, Stream
from tests.support.bus.chat_site import WITHIN_S, ChatSite, chat_site
from tests.support.bus.routing_program import LONG_PADDING
from tests.support.node_process import free_name
from tests.support.releases import NEW, OLD, needs_release

pytestmark = [pytest.mark.cluster, needs_release]

NODES = ("routed_node", "plain_node", "old_node")
CLIENTS = ("routed_client", "plain_client", "old_client")
MEMBERS = NODES + CLIENTS
ROUTED = ("routed_node", "routed_client")


@dataclass
class Life:
    """One OS process of a member."""

    started_s: float
    meshed_s: float = inf  # by then it was connected to all other members


@dataclass
class Subscription:
    topic: str
    entered_s: float
    has_ended: bool
    got: list[tuple[float, Any]] = field(default_factory=list)

    def matches(self, topic: str) -> bool:
        return fnmatch(topic, self.topic)


def eventually(check: Callable[[], None], within_s: float = WITHIN_S) -> None:
    until_s = time.monotonic() + within_s
    while time.monotonic() < until_s:
        try:
            return check()
        except AssertionError:
            time.sleep(0.1)
    return check()


class Campaign:
    def __init__(self, site: ChatSite, seed: int) -> None:
        self.site = site
        self.seed = seed
        self.lives: dict[str, Life] = {}  # by the name of the journal
        self.journals: dict[str, str] = {}  # the current one of each member

    def run(self) -> None:
        chance = random.Random(self.seed)
        for member in MEMBERS:
            self.start(member)
        self.await_mesh()
        # The kills come first, so that the other faults pass the time until a lost client is reported.
        for fault in (self.kill, *chance.sample((self.freeze, self.disconnect, self.restart), 3)):
            victims = [chance.choice(ROUTED), chance.choice([each for each in MEMBERS if each not in ROUTED])]
            print(time.monotonic(), fault.__name__, victims)
            fault(victims)
            self.await_mesh()
            time.sleep(0.5)  # the load between two faults
        eventually(self.settle)
        self.check_journals(None)
        eventually(self.check_recovery)
        for member in ROUTED:
            for publisher in MEMBERS:
                if publisher != member:
                    eventually(partial(self.check_traffic, publisher, member))

    def start(self, member: str) -> None:
        journal = f"{member}.{self.seed}.{len(self.lives)}"
        self.journals[member] = journal
        self.lives[journal] = Life(time.monotonic())
        name = dict(zip(NODES, self.site.nodes, strict=True)).get(member, "client")
        mode = "routed" if member in ROUTED else "plain"
        python = OLD if member.startswith("old") else NEW
        self.site.spawn(member, [python], "tests.support.bus.routing_program", journal, mode, name, *self.site.nodes)

    def await_mesh(self) -> None:
        eventually(self.check_mesh)
        for life in self.lives.values():
            life.meshed_s = min(life.meshed_s, time.monotonic())

    def check_mesh(self) -> None:
        names = {member: self.site.ask(member, "name") for member in MEMBERS}
        for member, name in names.items():
            assert {name, *self.site.ask(member, "peers")} >= set(names.values()), f"{member} lacks a peer"

    def settle(self) -> None:
        changing = [member for member in MEMBERS if not self.site.ask(member, "settle")]
        assert not changing

    # --- faults

    def kill(self, members: list[str]) -> None:
        for member in members:
            self.site.processes[member].kill()
            self.site.processes[member].communicate()
            self.start(member)

    def restart(self, members: list[str]) -> None:
        for member in members:
            self.site.processes[member].communicate("stop\n", timeout=WITHIN_S)
            assert self.site.processes[member].returncode == 0
            self.start(member)

    def freeze(self, members: list[str]) -> None:
        """The first stays frozen for longer than a listener waits, and the second until it counts as down."""
        for member in members:
            self.site.processes[member].send_signal(signal.SIGSTOP)
        for member in members:
            time.sleep(1.5)
            self.site.processes[member].send_signal(signal.SIGCONT)

    def disconnect(self, members: list[str]) -> None:
        for member in members:
            self.site.ask(member, "disconnect")

    # --- checks

    def check_recovery(self) -> None:
        """On a busy machine a session may end at any time, so each attempt has new messages."""
        healthy_s = time.monotonic()
        for member in MEMBERS:
            self.site.ask(member, "publish_to_all")
        eventually(partial(self.check_journals, healthy_s), within_s=5)

    def check_traffic(self, publisher: str, member: str) -> None:
        ask = self.site.ask
        token = str(time.monotonic())
        request = f"received_bytes {ask(publisher, 'name')}"

        def check_token() -> None:
            assert ask(member, "probed") == token

        before = ask(member, request)
        ask(publisher, " ".join(["probe", token, *ask(member, "unwanted_topics")]))
        eventually(check_token, within_s=5)
        assert 0 < ask(member, request) - before < len(LONG_PADDING), f"unwanted traffic: {publisher} to {member}"

    def check_journals(self, healthy_s: float | None) -> None:
        """Check order and gaps. With ``healthy_s``, also that the last messages have arrived."""
        sent, subscriptions = self.read_journals()
        for (journal, number), subscription in subscriptions.items():
            owed = {}
            for stream, times_s in sent.items():
                if subscription.matches(stream[1]):
                    from_s = max(subscription.entered_s, self.owes_from_s(stream[0], journal))
                    owed[stream] = [each for each, sent_s in enumerate(times_s) if sent_s > from_s]
            reception = Reception(f"subscription {number} of {journal} to {subscription.topic}", sent, owed)
            reception.check_order_and_gaps(subscription.got, subscription.matches)
            if healthy_s is not None and not subscription.has_ended:
                reception.check_end(healthy_s)

    def owes_from_s(self, publisher: str, receiver: str) -> float:
        """A publisher owes even its first broadcast to those that ran before it."""
        source = self.lives[publisher]
        target = self.lives[receiver]
        if source is target or target.meshed_s < source.started_s:
            return -inf
        return max(source.meshed_s, target.meshed_s)

    def read_journals(self) -> tuple[dict[Stream, list[float]], dict[tuple[str, int], Subscription]]:
        sent: dict[Stream, list[float]] = defaultdict(list)
        subscriptions = {}
        for journal in self.lives:
            has_ended = journal not in self.journals.values()
            whole_lines = Path(self.site.folder, journal).read_text().split("\n")[:-1]
            for time_s, *event in map(json.loads, whole_lines):
                match event:
                    case ["sent", topic]:
                        sent[journal, topic].append(time_s)
                    case ["entered", key, topic]:
                        subscriptions[journal, key] = Subscription(topic, time_s, has_ended)
                    case ["left", key]:
                        subscriptions[journal, key].has_ended = True
                    case ["lagged", key, count]:
                        subscriptions[journal, key].got.append((time_s, zc.Lagged("pubsub", "bus", None, count)))
                    case ["got", key, publisher, topic, number]:
                        subscriptions[journal, key].got.append((time_s, ((publisher, topic), number)))
        return sent, subscriptions


@pytest.mark.parametrize("seed", os.environ.get("BROADCAST_SEEDS", "1").split())
def test_subscribers_get_their_topics_in_order_or_lagged_and_no_others(seed: str) -> None:
    with chat_site([free_name(each) for each in NODES]) as site:
        Campaign(site, int(seed)).run()
