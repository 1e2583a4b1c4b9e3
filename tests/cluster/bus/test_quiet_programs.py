"""Real programs that have been quiet for so long that they no longer watch each other.

The tests share one quiet stretch, so all programs start together, in groups that never meet:

    observed   an observer, and a program for each fault, which comes after the stretch
    idle       two programs, of which one is suspended after the stretch, while the observed ones have their faults
    visited    two programs, which other kinds of node join during the stretch
    mixed      a program of this release and one of the last, whose test runs during the stretch
"""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from math import inf

import pytest

from tests.support.bus.journaled_programs import Program, Programs, wait_for
from tests.support.cookie import give_cookie
from tests.support.node_process import free_name
from tests.support.platforms import needs_proc
from tests.support.process_usage import wakeups_count
from tests.support.releases import OLD, needs_release

pytestmark = [pytest.mark.cluster, needs_proc]

QUIET_S = 35.0  # longer than any silence that a node tolerates
SETTLING_S = 3.0  # all is acknowledged by then, and the programs are quiet again
VISIT_S = 4.0  # twice the silence timeout
# These two bounds tell a peer that is watched from one that is not. They leave a busy machine several seconds.
WATCHED_S_MAX = 7.0
UNWATCHED_S_MAX = 38.0
WAKEUPS_PER_S_MAX = 10  # a program that ticks and sends heartbeats has more than 40


class World:
    def __init__(self, programs: Programs) -> None:
        self.programs = programs
        self.hub_name = free_name("hub")
        labels = ("observer", "killed", "subscriber", "server", "worker", "member")
        self.observed = {label: programs.start(label, host="observed") for label in labels}
        self.idle = [programs.start(label, host="idle") for label in ("awake", "asleep")]
        self.visited = [
            programs.start("hub", "listens", self.hub_name, host="visited"),
            programs.start("neighbour", host="visited"),
        ]
        for group in (self.observed.values(), self.idle, self.visited):
            meet(*group)
        time.sleep(SETTLING_S)
        self.quiet_since_s = time.monotonic()
        self._wakeups_counts = {each: wakeups_count(each.process.pid) for each in self.observed.values()}
        self.suspended_s = inf

    def finish_stretch(self) -> None:
        time.sleep(max(0.0, self.quiet_since_s + QUIET_S - time.monotonic()))
        self.suspended_s = time.monotonic()
        self.idle[1].process.send_signal(signal.SIGSTOP)

    def wakeups_per_s(self, program: Program) -> float:
        count = wakeups_count(program.process.pid) - self._wakeups_counts[program]
        return count / (time.monotonic() - self.quiet_since_s)


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    folder = tmp_path_factory.mktemp("quiet")
    give_cookie(folder)  # for the visitor from another host
    with Programs("quiet_program", folder) as programs:
        yield World(programs)


@pytest.fixture(scope="module")
def observed(world: World) -> dict[str, Program]:
    """The observed programs, after the quiet stretch."""
    world.finish_stretch()
    return world.observed


def meet(*programs: Program) -> None:
    """Wait until they are ready, and each has a session with each other."""

    def have_met() -> bool:
        for each in programs:
            each.journal.read()
        names = {each.journal.name for each in programs}
        return "" not in names and all(names <= {each.journal.name, *each.journal.peers} for each in programs)

    for each in programs:
        each.expect("ready")
    wait_for(have_met, f"the sessions of {[each.label for each in programs]}")


def loss(observer: Program, lost: Program, since_s: float, within_s: float = WATCHED_S_MAX) -> str:
    """Wait until ``observer`` has declared the other down, and return the reason."""

    def find() -> list[list]:
        return [each for each in observer.journal.find("down", since_s=since_s) if each[3] == lost.journal.name]

    down_s, *_, reason = wait_for(find, f"{observer.label} to lose {lost.label}")[0]
    print(f"{observer.label} has lost {lost.label} after {down_s - since_s:.2f} s: {reason}")
    assert down_s - since_s < within_s
    return reason


def check_received(program: Program, numbers: list[int]) -> None:
    wait_for(lambda: len(program.journal.find("got", "gap")) >= len(numbers), f"the messages of {program.label}")
    assert [each[2] for each in program.journal.find("got", "gap")] == numbers


@pytest.mark.parametrize("kind", [pytest.param("released", marks=needs_release), "node", "remote"])
def test_other_node_hears_the_heartbeats_of_quiet_programs_and_they_hear_its_own(world: World, kind: str) -> None:
    """The visitor is a node of ``zc.run``, also of the last release, or a Bus on another host."""
    hub, neighbour = world.visited
    since_s = time.monotonic()
    match kind:
        case "released":
            visitor = world.programs.start(kind, "runs", host="visited", python=OLD)
        case "node":
            visitor = world.programs.start(kind, "runs", host="visited")
        case _:
            visitor = world.programs.start(kind, "dials", world.hub_name, host="elsewhere")
    try:
        meet(visitor, hub, neighbour)
        time.sleep(VISIT_S)
        for each in (visitor, hub, neighbour):
            assert each.journal.troubles(since_s) == []

        with neighbour.suspended() as since_s:
            loss(visitor, neighbour, since_s)
        meet(visitor, hub, neighbour)
        with visitor.suspended() as since_s:
            loss(hub, visitor, since_s)
            loss(neighbour, visitor, since_s)
        meet(visitor, hub, neighbour)
    finally:
        visitor.stop()
    wait_for(lambda: hub.journal.find("down")[-1][4] == "left", "the visitor's goodbye")
    wait_for(lambda: neighbour.journal.find("down")[-1][4] == "left", "the visitor's goodbye")


@needs_release
def test_quiet_programs_of_both_releases_notice_a_suspension_by_a_message_and_lose_nothing(world: World) -> None:
    ours = world.programs.start("ours", host="mixed")
    theirs = world.programs.start("theirs", host="mixed", python=OLD)
    try:
        for publisher, subscriber in ((ours, theirs), (theirs, ours)):
            meet(ours, theirs)
            since_s = time.monotonic()
            time.sleep(SETTLING_S)
            assert ours.journal.troubles(since_s) == theirs.journal.troubles(since_s) == []
            with subscriber.suspended() as since_s:
                publisher.tell("publish", subscriber.label, 1)
                loss(publisher, subscriber, since_s)
                publisher.tell("publish", subscriber.label, 2, 3)
            check_received(subscriber, [1, 2, 3])
    finally:
        ours.stop()
        theirs.stop()


def test_quiet_programs_rarely_wake_and_keep_their_sessions(world: World, observed: dict[str, Program]) -> None:
    for each in observed.values():
        assert each.journal.troubles(world.quiet_since_s) == []
        assert world.wakeups_per_s(each) < WAKEUPS_PER_S_MAX


def test_kill_is_noticed_at_once_by_all(observed: dict[str, Program]) -> None:
    killed = observed["killed"]
    since_s = time.monotonic()
    killed.process.kill()
    for each in observed.values():
        if each is not killed:
            assert loss(each, killed, since_s) == "connection_closed"


def test_suspended_subscriber_is_noticed_by_a_message_and_loses_nothing(observed: dict[str, Program]) -> None:
    observer, subscriber = observed["observer"], observed["subscriber"]
    with subscriber.suspended() as since_s:
        observer.tell("publish", "subscriber", 1)
        loss(observer, subscriber, since_s)
        observer.tell("publish", "subscriber", 2, 3)
    check_received(subscriber, [1, 2, 3])


def test_suspended_server_is_noticed_by_a_request_and_then_serves_again(observed: dict[str, Program]) -> None:
    observer, server = observed["observer"], observed["server"]
    with server.suspended() as since_s:
        observer.tell("request", "server")
        loss(observer, server, since_s)
        assert observer.expect("outcome", since_s)[2] == "NoConnectionError"
    since_s = time.monotonic()
    observer.tell("request", "server")
    assert observer.expect("outcome", since_s)[2] == "reply"


def test_server_that_is_suspended_while_it_runs_a_request_is_noticed(observed: dict[str, Program]) -> None:
    observer, worker = observed["observer"], observed["worker"]
    observer.tell("request", "worker", "hold")
    worker.expect("running")
    time.sleep(SETTLING_S)
    with worker.suspended() as since_s:
        loss(observer, worker, since_s)
        assert observer.expect("outcome", since_s)[2] == "NoConnectionError"


def test_member_that_is_suspended_while_it_holds_messages_is_noticed(observed: dict[str, Program]) -> None:
    observer, member = observed["observer"], observed["member"]
    member.tell("join", "orders")
    member.expect("joined")
    observer.tell("publish", "orders", 1, 2, 3)
    member.expect("got")
    time.sleep(SETTLING_S)
    with member.suspended() as since_s:
        loss(observer, member, since_s)
    member.tell("release")
    member.expect("gap")  # the publisher cannot know that it still has its messages
    wait_for(lambda: len(member.journal.find("got")) >= 3, "the messages of the member")
    assert [each[2] for each in member.journal.find("got")] == [1, 2, 3]


@pytest.mark.usefixtures("observed")
def test_suspended_program_for_which_nothing_waits_is_noticed_in_half_a_minute(world: World) -> None:
    awake, asleep = world.idle
    assert loss(awake, asleep, world.suspended_s, UNWATCHED_S_MAX) == "silence"
    awake.tell("publish", "asleep", 1, 2, 3)
    asleep.process.send_signal(signal.SIGCONT)
    check_received(asleep, [1, 2, 3])
