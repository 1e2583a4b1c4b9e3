"""Many programs of one host start, rest, exchange messages, and are restarted in turn. See crowd_program.py.

    make test ARGS="-m soak -s tests/cluster/bus/test_crowd.py"

CROWD_COUNT sets their number, and CROWD_STARTING how many start at once. The test prints their troubles, and what they
use.
"""

import os
import re
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.bus.journaled_programs import Program, Programs, wait_for
from tests.support.platforms import needs_proc
from tests.support.process_usage import cpu_time_s, descriptors_count, memory_bytes, wakeups_count

pytestmark = [pytest.mark.soak, pytest.mark.cluster, needs_proc]

COUNT = int(os.environ.get("CROWD_COUNT", "128"))
STARTING_COUNT = int(os.environ.get("CROWD_STARTING", COUNT))
STEP_S_MAX = 300.0  # for one start, stop or delivery
SETTLING_S = 20.0
IDLE_S = 30.0
EXCHANGE_S = 10.0  # before the first restart

Message = tuple[str, int]  # the label of its sender, and its number


class Crowd:
    def __init__(self, programs: Programs) -> None:
        self._programs = programs
        self.lives: list[list[Program]] = [[] for _ in range(COUNT)]  # by member
        self._phase_s = time.monotonic()

    @property
    def running(self) -> list[Program]:
        return [lives[-1] for lives in self.lives if lives]

    @property
    def all(self) -> list[Program]:
        return [each for lives in self.lives for each in lives]

    def start(self, member: int) -> Program:
        label = f"member{member}.{len(self.lives[member])}"
        self.lives[member].append(self._programs.start(label, member, COUNT))
        return self.lives[member][-1]

    def is_ready(self, program: Program) -> bool:
        assert program.process.poll() is None, f"{program.label} has exited with {program.process.returncode}"
        return bool(program.journal.find("ready"))

    def restart(self, member: int) -> float:
        """Return the time from the new program's start until it has subscribed."""
        self.lives[member][-1].stop(STEP_S_MAX)
        began_s = time.monotonic()
        program = self.start(member)
        wait_for(lambda: self.is_ready(program), f"the start of {program.label}", STEP_S_MAX)
        start_s = time.monotonic() - began_s
        program.tell("send")
        self.catch_up(member)
        return start_s

    def catch_up(self, member: int) -> None:
        """Wait until it has all that it was sent. Those messages would end with a sender that is restarted next."""
        sent = self.sent_to(member)
        try:
            wait_for(lambda: sent <= self.received_by(member), f"the messages of member {member}", STEP_S_MAX)
        except AssertionError as error:
            error.add_note(f"it lacks {sorted(sent - self.received_by(member))}")
            raise

    def sent_to(self, member: int) -> set[Message]:
        sent = ((each.label, event) for each in self.all for event in each.journal.find("sent"))
        return {(label, number) for label, (_, _, receiver, number) in sent if receiver == member}

    def received_by(self, member: int) -> set[Message]:
        return {(label, number) for each in self.lives[member] for _, _, label, number in each.journal.find("got")}

    def mean(self, measure: Callable[[int], float]) -> float:
        return statistics.mean(measure(each.process.pid) for each in self.running)

    def report(self, text: str) -> None:
        """Print the result of a phase, and the kinds of trouble in it."""
        now_s = time.monotonic()
        print(f"\n{text}; this took {now_s - self._phase_s:.0f} s", flush=True)
        kinds: Counter[str] = Counter()
        for each in self.all:
            for _, kind, *details in each.journal.find("down", "warning", "gap", since_s=self._phase_s):
                first_line = details[-1].partition("\n")[0]
                kinds[f"{kind}: {re.sub(r'member[^ :,]+|[0-9]+', '_', first_line)}"] += 1
        for kind, count in kinds.most_common():
            print(f"{count:8} × {kind}", flush=True)
        self._phase_s = now_s


def start_all(crowd: Crowd) -> None:
    for first in range(0, COUNT, STARTING_COUNT):
        for member in range(first, min(first + STARTING_COUNT, COUNT)):
            crowd.start(member)
        wait_for(lambda: all(map(crowd.is_ready, crowd.running)), "all starts", STEP_S_MAX, step_s=0.2)
    crowd.report(f"{COUNT} programs have started, in {crowd.mean(cpu_time_s):.2f} s of CPU time each")


def rest(crowd: Crowd) -> None:
    time.sleep(SETTLING_S)
    since_s = time.monotonic()
    cpu_s = crowd.mean(cpu_time_s)
    wakeups = crowd.mean(wakeups_count)
    time.sleep(IDLE_S)
    cores = (crowd.mean(cpu_time_s) - cpu_s) * COUNT / IDLE_S
    wakeups_per_s = (crowd.mean(wakeups_count) - wakeups) / IDLE_S
    crowd.report(
        f"Idle, all take {cores:.1%} of a core. Each wakes {wakeups_per_s:.1f} times a second, and has "
        f"{crowd.mean(memory_bytes) / 1e6:.0f} MB and {crowd.mean(descriptors_count):.0f} descriptors"
    )
    assert [event for each in crowd.running for event in each.journal.troubles(since_s)] == []


def restart_in_turn(crowd: Crowd) -> None:
    for each in crowd.running:
        each.tell("send")
    time.sleep(EXCHANGE_S)
    starts_s = [crowd.restart(member) for member in range(COUNT)]
    for each in crowd.running:
        each.tell("rest")
    for each in crowd.running:
        each.expect("resting")
    for member in range(COUNT):
        crowd.catch_up(member)
    sent_count = sum(len(each.journal.find("sent")) for each in crowd.all)
    crowd.report(
        f"{sent_count} messages have arrived. A restarted program has subscribed after "
        f"{statistics.median(starts_s):.1f} s, and at most {max(starts_s):.1f} s"
    )


def check_order(program: Program) -> None:
    numbers: dict[str, list[int]] = defaultdict(list)  # by sender
    for _, _, label, number in program.journal.find("got"):
        numbers[label].append(number)
    for label, got in numbers.items():
        assert got == list(range(got[0], got[0] + len(got))), f"{program.label} got {got} from {label}"


@pytest.mark.timeout(3600)
def test_programs_start_and_are_restarted_in_turn_without_a_gap(tmp_path: Path) -> None:
    with Programs("crowd_program", tmp_path) as programs:
        crowd = Crowd(programs)
        try:
            start_all(crowd)
            rest(crowd)
            restart_in_turn(crowd)
        except BaseException:
            crowd.report("A phase has failed")
            raise
        assert [(each.label, gap) for each in crowd.all for gap in each.journal.find("gap")] == []
        for each in crowd.all:
            check_order(each)
