"""Two clients behind one address, with the same host name and pid, and a firewall that allows only the nodes' ports."""

import json
import os
import select
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest

from tests.support.cookie import COOKIE
from tests.support.forked_program import ROOT
from tests.support.netlab.nat import FRAME_PORTS, GOSSIP_PORTS, NODES_ADDRESS, Nat, masquerading
from tests.support.node_process import WITHIN_S
from zmqcluster.support.constants import BUFFER_BYTES_MAX, WINDOW_BYTES_MAX

A, B = (f"{letter}@{NODES_ADDRESS}:{port}" for letter, port in zip("ab", FRAME_PORTS, strict=True))
CONTAINER = ("unshare", "--pid", "--fork", "--mount-proc")
PROGRAM = (sys.executable, "-P", str(ROOT / "tests/support/netlab/nat_program.py"))


class Program:
    """A process of ``nat_program``: a node, or without a name a client. It is given only the address of A."""

    def __init__(self, nat: Nat, folder: Path, name: str) -> None:
        prefix = nat.prefix("nodes") if name else (*nat.prefix("web"), *CONTAINER)
        own = {"ZMQCLUSTER_RUN_DIR": tempfile.mkdtemp(dir=folder), "TABS_STORE": str(folder / "tabs.db")}
        self.process = subprocess.Popen(
            [*prefix, *PROGRAM, name, A],
            env=os.environ | own | {"ZMQCLUSTER_COOKIE": COOKIE},
            cwd=folder,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )

    @cached_property
    def name(self) -> str:
        return str(self.ask("name"))

    def tell(self, *command: object) -> None:
        print(json.dumps(command), file=self.process.stdin, flush=True)

    def answer(self) -> Any:
        assert self.process.stdout and select.select([self.process.stdout], [], [], WITHIN_S)[0], "no answer"
        return json.loads(self.process.stdout.readline())

    def ask(self, *command: object) -> Any:
        self.tell(*command)
        return self.answer()

    def signal(self, number: int) -> None:
        if self.process.poll() is None:
            os.killpg(self.process.pid, number)

    def kill(self) -> None:
        with self.process:
            self.signal(signal.SIGKILL)


class Site:
    def __init__(self, nat: Nat, stack: ExitStack) -> None:
        self.nat, self._stack = nat, stack
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="zmqcluster-")))
        self.a, self.b, self.one, self.two = map(self.start, (A, B, "", ""))

    @property
    def all(self) -> tuple[Program, ...]:
        return self.a, self.b, self.one, self.two

    def start(self, name: str = "") -> Program:
        program = Program(self.nat, self._folder, name)
        self._stack.callback(program.kill)
        return program

    def await_presence(self, *others: Program) -> None:
        programs = (*self.all, *others)
        names = sorted(each.name for each in programs)
        until(lambda: [each.ask("present") for each in programs], [names] * len(programs))

    def await_recovery(self, text: str) -> None:
        """Wait until gossip, Presence, calls and PubSub work."""
        for node in (self.a, self.b):
            for client in (self.one, self.two):
                await_heard(node, "gossip", client, text)
                await_heard(client, "gossip", node, text)
        self.await_presence()
        until(lambda: [each.ask("open_tabs", text) for each in (self.one, self.two)], [[text] * 8] * 2)
        await_heard(self.one, "broadcast", self.two, text)


def until(value: Callable[[], object], expected: object) -> None:
    deadline_s = time.monotonic() + WITHIN_S
    while (last := value()) != expected and time.monotonic() < deadline_s:
        time.sleep(0.05)
    assert last == expected


def await_heard(sender: Program, command: str, receiver: Program, text: str) -> None:
    text = f"{text}: {command} of {sender.name}"
    until(lambda: sender.ask(command, text) or {text} & set(receiver.ask("heard")), {text})


@pytest.fixture(scope="module")
def started() -> Iterator[Site]:
    if subprocess.run(["env", *CONTAINER, "true"]).returncode:
        pytest.skip("no pid namespaces here")
    with masquerading() as nat, ExitStack() as stack:
        site = Site(nat, stack)
        site.await_recovery("start")
        yield site


@pytest.fixture
def site(started: Site) -> Site:
    started.await_presence()
    for each in started.all:
        each.ask("take_downs")
    return started


def test_calls_streams_and_find(site: Site) -> None:
    assert site.one.ask("open_tabs", "ada") == ["ada"] * 8
    assert site.one.ask("stream", 1_000) == list(range(1_000))
    assert site.two.ask("find", "ada") == [f"ada{number}" for number in range(8)]


def test_cookie_is_rotated_also_in_programs_that_never_mention_the_keyring(site: Site) -> None:
    assert site.one.ask("rotate", COOKIE, "the next cookie") == ["4 of 4 nodes"] * 3
    assert site.a.ask("rotate", "the next cookie", COOKIE) == ["4 of 4 nodes"] * 3


def test_client_follows_the_casts_of_another(site: Site) -> None:
    site.two.tell("follow", "casts", 100)
    site.one.ask("cast", "casts", 100)
    assert site.two.answer() == list(range(100))


def test_broadcasts_reach_everybody_once_and_in_order(site: Site) -> None:
    assert site.one.name.startswith("client-1-") and site.two.name.startswith("client-1-")
    for sender in site.all:
        sent = [f"{sender.name} {number}" for number in range(50)]
        sender.ask("broadcast", *sent)
        for each in site.all:
            until(lambda each=each, sent=sent: [text for text in each.ask("heard") if text in sent], sent)


@pytest.mark.parametrize("is_loaded", [False, True])
def test_clients_recover_from_expired_mappings(site: Site, is_loaded: bool) -> None:
    key = f"expired-{is_loaded}"
    if is_loaded:
        site.one.ask("start_load", "load")
    site.two.tell("follow", key, 100)
    site.nat.expire(*FRAME_PORTS, *GOSSIP_PORTS)
    site.a.ask("cast", key, 100)
    assert site.two.answer() == list(range(100))
    site.await_recovery(key)
    assert {A, B} <= dict(site.one.ask("take_downs")).keys()
    assert not is_loaded or site.one.ask("end_load") > 0


def test_expired_mappings_of_gossip_end_no_session(site: Site) -> None:
    site.nat.expire(*GOSSIP_PORTS)
    site.await_recovery("gossip")
    assert [each.ask("take_downs") for each in site.all] == [[]] * 4


def test_clients_recover_from_expired_mappings_of_frames_alone(site: Site) -> None:
    site.nat.expire(*FRAME_PORTS)
    site.await_recovery("frames")


def test_clients_return_to_a_restarted_node(site: Site) -> None:
    site.b.process.communicate(timeout=WITHIN_S)
    until(lambda: site.one.ask("take_downs"), [[B, "left"]])
    site.b = site.start(B)
    site.await_recovery("restart")
    site.a.kill()
    site.a = site.start(A)
    site.await_recovery("crash")
    assert dict(site.one.ask("take_downs")).keys() == {A}


def test_killed_client_is_noticed_by_its_connection(site: Site) -> None:
    site.await_presence(third := site.start())
    third.kill()
    site.await_presence()
    assert site.a.ask("take_downs") == [[third.name, "connection_closed"]]


def test_frozen_client_costs_bounded_memory_and_returns(site: Site) -> None:
    site.two.signal(signal.SIGSTOP)
    try:
        assert site.a.ask("flood", site.two.name) * 1_000_000 <= BUFFER_BYTES_MAX + 2 * WINDOW_BYTES_MAX
        assert site.one.ask("open_tabs", "omar") == ["omar"] * 8
        until(lambda: site.two.name in site.one.ask("present"), False)
    finally:
        site.two.signal(signal.SIGCONT)
    site.await_recovery("thawed")
