"""The campaign of the Bus between real processes, under cuts, pauses, resets, kills and restarts.

    host b: left, right ──> host a: hub <── host c: far, old

Only the hub listens, so it relays between the hosts b and c. The programs of one host meet over ipc. ``old`` runs the
last release, and with each third seed the hub does too. The checks are the files ``*_checks.py`` of tests/support/bus.
They judge by the sessions, stalls and delays that the programs have seen, so a busy machine only makes them lenient.

Besides these *members* there are *visitors*: the scripts, jobs and pools of campaign_script.py, which end during a
fault. A close that succeeds must have delivered, and the calls of all programs may be interrupted at any moment.

Before each fault all programs rest, so that ``left`` and ``right`` stop watching each other. No session may end in a
rest, and no warning be logged. The long rests of the soak test outlast every silence that a node tolerates.

For other seeds, set ``BUS_SEEDS="1 2 3"``. After a failure, the journals are in pytest's temporary directory.
With ``BUS_CROWDED=1`` no program watches the others, and the rule for small hosts is off, so all connect only on need.
"""

from __future__ import annotations

import os
import random
import signal
import subprocess
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import replace
from functools import cache, partial
from itertools import cycle, pairwise
from math import inf
from pathlib import Path
from typing import Any

import pytest

from tests.support.bus.campaign_program import CALLERS, INTERRUPTED_CALLER
from tests.support.bus.delivery_checks import Checks
from tests.support.bus.delivery_record import Arrival, Gap, Life, Pair, Published, Session, Span, Subscription
from tests.support.bus.interrupt_checks import check_interrupts
from tests.support.bus.journal import JournalReader
from tests.support.bus.presence_checks import check_presence
from tests.support.bus.service_checks import check_services
from tests.support.bus.service_load import is_planned
from tests.support.cookie import COOKIE
from tests.support.netlab import Lab
from tests.support.node_process import ROOT
from tests.support.releases import NEW, OLD, needs_release
from zmqcluster.support.constants import BUFFER_BYTES_MAX

pytestmark = needs_release

HOSTS = {"hub": "a", "left": "b", "right": "b", "far": "c", "old": "c"}
QUIET_PAIR = ("left", "right")
STYLES = {"left": "blocking", "right": "async"}  # the seed draws the others
HISTORY_BYTES = 8 * 2**20  # the default
HISTORIES_BYTES = (HISTORY_BYTES, HISTORY_BYTES, HISTORY_BYTES, 2_000)
VISITORS = ("script", "job", "interrupted", "pool")
WORKERS_COUNT = 3
LATE_CONFIRMATION = "stops; its calls may fail"  # on a busy machine, of a service that stops just as a rest begins
FULL_LINK = "no longer slows down publishers"  # likewise, of a link that the load before the rest has filled
NOT_REACHED = "may not have reached "  # in the warning of a close, before the names
CALM_S = 1.0
STALL_S = 0.5  # a program that runs writes to its journal more often
DELAY_S = CALM_S / 4  # with a slower message, several round trips would not fit into CALM_S
WITHIN_S = 60.0
SHUTDOWN_S = 60.0  # the default
SHORT_REST_S = 3.5  # a peer that is watched would be down by then
LONG_REST_S = 35.0


def eventually(check: Callable[[], None]) -> None:
    until_s = time.monotonic() + WITHIN_S
    while time.monotonic() < until_s:
        try:
            return check()
        except AssertionError:
            time.sleep(0.5)
    return check()


def merged(spans: list[Span]) -> list[Span]:
    result: list[Span] = []
    for span in sorted(spans):
        if result and result[-1].overlaps(*span):
            result[-1] = Span(result[-1].from_s, max(result[-1].to_s, span.to_s))
        else:
            result.append(span)
    return result


class Program:
    """One Bus, with its journal. The workers of a pool have the process of their parent."""

    def __init__(self, life: Life, process: subprocess.Popen[bytes], journal: JournalReader) -> None:
        self.life = life
        self.process = process
        self.journal = journal

    def read_journal(self) -> None:
        for time_s, _ in self.journal.find("opening"):  # a visitor may wait long before that, and imports may be slow
            self.life.started_s = time_s
        self.life.name = self.journal.name

    def tell(self, command: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(f"{command}\n".encode())
        self.process.stdin.flush()

    def check_ready(self) -> None:
        assert self.journal.find("ready"), f"{self.life} has not started"

    def end_input(self) -> None:
        assert self.process.stdin is not None
        self.process.stdin.close()

    def wait_for_close(self) -> None:
        assert self.process.wait(SHUTDOWN_S + WITHIN_S) == 0, f"{self.life} has failed"
        self.read_journal()
        self.life.closing_s = self.journal.find("closing")[0][0]
        self.life.ended_s, _, unreached = self.journal.find("closed")[0]
        if unreached is None:
            warnings = [text for _, _, text in self.journal.find("warning") if NOT_REACHED in text]
            unreached = [name for text in warnings for name in text.partition(NOT_REACHED)[2].split(", ")]
        self.life.unreached = unreached

    def end(self) -> None:
        with self.process:
            if self.process.poll() is None:
                os.killpg(self.process.pid, signal.SIGKILL)


class Campaign:
    def __init__(self, lab: Lab, folder: Path, stack: ExitStack, seed: int, rest_s: float) -> None:
        self.lab = lab
        self.folder = folder
        self.stack = stack
        self.seed = seed
        self.rest_s = rest_s
        self.chance = random.Random(seed)
        self.hub = lab[HOSTS["hub"]].node_name
        self.visitor_kinds = cycle(self.chance.sample(VISITORS, len(VISITORS)))
        self.programs: list[Program] = []
        self.running: dict[str, Program] = {}  # by member
        self.faults: list[tuple[str, Span]] = []  # with the host

    def run(self) -> None:
        (self.folder / "tests").symlink_to(ROOT / "tests")  # in ROOT, the last release would import this one
        for member in self.chance.sample(list(HOSTS), len(HOSTS)):
            self.start(member)
            time.sleep(self.chance.choice((0, 0, 1)))
        self.recover()
        # The kill comes first, so that the other faults pass the time until a lost program must be reported.
        for fault in (self.kill, *self.chance.sample((self.cut, self.pause, self.reset, self.restart), 4)):
            member = self.chance.choice((*HOSTS, *QUIET_PAIR))
            visitors = self.start_visitors(member, is_outage=fault in (self.cut, self.pause))
            self.rest()
            for visitor in visitors:
                eventually(visitor.check_ready)
            print(f"{time.monotonic():.3f} s: {fault.__name__} {member}, with {[each.life for each in visitors]}")
            for visitor in visitors:
                visitor.end_input()
            fault(member)
            for visitor in visitors:
                visitor.wait_for_close()
            self.recover()
        self.settle()
        eventually(self.check)

    def start(self, member: str) -> None:
        label = f"{member}{len(self.programs)}"
        is_hub = member == "hub"
        python = OLD if member == "old" or (is_hub and self.seed % 3 == 0) else NEW
        life = Life(label, time.monotonic(), self.chance.choice(HISTORIES_BYTES), host=HOSTS[member], is_relay=is_hub)
        life.program = self.hub.partition("@")[0] if is_hub else label
        style = STYLES.get(member) or self.chance.choice(("blocking", "async"))
        arguments = [label, self.seed, style, life.history_bytes, self.hub if is_hub else label, self.hub]
        (self.running[member],) = self.launch([life], HOSTS[member], python, "campaign_program", arguments)

    def start_visitors(self, member: str, *, is_outage: bool) -> list[Program]:
        """Each fault has one on any host. An outage has another beside its member."""
        choice = self.chance.choice
        visitors = self.start_visitor(choice(list(self.lab.hosts)), choice((NEW, NEW, NEW, OLD)))
        if is_outage:
            visitors += self.start_visitor(HOSTS[member], NEW)
        return visitors

    def start_visitor(self, host: str, python: str) -> list[Program]:
        kind = next(self.visitor_kinds)
        labels = [f"{kind}{len(self.programs) + index}" for index in range(WORKERS_COUNT if kind == "pool" else 1)]
        now_s = time.monotonic()
        lives = [Life(each, now_s, HISTORY_BYTES, program=each, host=host, may_serve=False) for each in labels]
        return self.launch(lives, host, python, "campaign_script", [kind, self.seed, self.hub, *labels])

    def launch(self, lives: list[Life], host: str, python: str, module: str, arguments: list[Any]) -> list[Program]:
        command = ["ip", "netns", "exec", self.lab[host].namespace, python, "-m", f"tests.support.bus.{module}"]
        run_dir = str(self.lab.run_dir / host)
        settings = {"HOME": str(self.folder), "ZMQCLUSTER_RUN_DIR": run_dir, "ZMQCLUSTER_COOKIE": COOKIE}
        process = subprocess.Popen(
            [*command, *map(str, arguments)],
            cwd=self.folder,
            env=os.environ | settings,
            stdin=subprocess.PIPE,
            process_group=0,  # with the workers of a pool
        )
        programs = [Program(life, process, JournalReader(self.folder / life.label)) for life in lives]
        self.programs += programs
        self.stack.callback(programs[0].end)
        return programs

    def read_journals(self) -> None:
        for program in self.programs:
            program.read_journal()
        for member, program in self.running.items():
            if program.process.poll() is not None:
                pytest.fail(f"{member} has exited with {program.process.returncode}")

    def recover(self) -> None:
        eventually(self.check_mesh)
        time.sleep(CALM_S * 1.2)  # the load between two faults, which the checks then judge apart

    def check_mesh(self) -> None:
        self.read_journals()
        names = {each.life.name for each in self.running.values()}
        for member, program in self.running.items():
            peers = program.journal.peers
            assert {program.life.name, *peers} == names and "" not in names, f"{member} has {peers}"

    def rest(self) -> None:
        """The load returns as the next fault begins, or a second later."""
        since_s = time.monotonic()
        until_s = since_s + self.rest_s + self.chance.choice((0.1, 1))
        for program in self.running.values():
            program.tell(f"rest {until_s}")
        time.sleep(self.rest_s)
        for member, program in self.running.items():
            troubles = [each for each in program.journal.troubles(since_s) if not is_planned(each[2])]
            troubles = [each for each in troubles if LATE_CONFIRMATION not in each[2] and FULL_LINK not in each[2]]
            assert troubles == [], f"trouble of {member} in a rest"

    def settle(self) -> None:
        for program in self.running.values():
            program.tell("settle")
        eventually(self.check_settled)

    def check_settled(self) -> None:
        self.read_journals()
        for member, program in self.running.items():
            callers = {*CALLERS, INTERRUPTED_CALLER}
            assert {caller for _, _, caller in program.journal.find("settled")} == callers, f"{member} still publishes"

    # --- faults

    @contextmanager
    def disturbing(self, host: str) -> Iterator[None]:
        from_s = time.monotonic()
        yield
        self.faults.append((host, Span(from_s, time.monotonic())))

    def ending(self, member: str) -> AbstractContextManager[None]:
        """The end of the relay is a fault for the others."""
        return self.disturbing(HOSTS[member]) if member == "hub" else nullcontext()

    def draw_duration_s(self) -> float:
        """Each fourth seed has faults that outlast the default ``replay_s``."""
        return self.chance.choice((3, 12) if self.seed % 4 == 0 else (3, 5))

    def cut(self, member: str) -> None:
        with self.disturbing(HOSTS[member]):
            self.lab.cut(HOSTS[member], self.lab.hosts)
            time.sleep(self.draw_duration_s())
            self.lab.heal()

    def reset(self, member: str) -> None:
        with self.disturbing(HOSTS[member]):
            self.lab.reset(HOSTS[member], self.lab.hosts)

    def pause(self, member: str) -> None:
        """The journal shows the stall."""
        self.running[member].process.send_signal(signal.SIGSTOP)
        time.sleep(self.draw_duration_s())
        self.running[member].process.send_signal(signal.SIGCONT)

    def kill(self, member: str) -> None:
        program = self.running[member]
        program.life.ended_s = time.monotonic()
        program.life.has_crashed = True
        with self.ending(member):
            program.end()
        self.start(member)

    def restart(self, member: str) -> None:
        """With each second seed, the member closes while another is paused."""
        program = self.running[member]
        with self.ending(member):
            program.end_input()
            if self.seed % 2 == 0:
                self.pause(self.chance.choice([each for each in HOSTS if each != member]))
            program.wait_for_close()
        self.start(member)

    # --- checks

    def check(self) -> None:
        self.read_journals()
        record = Record(self.programs)
        for host, span in self.faults:
            record.add_fault([each for each in record.lives if each.host == host], span)
        checks = Checks(record.lives, record.subscriptions, time.monotonic(), CALM_S, BUFFER_BYTES_MAX // 2)
        checks.run()
        check_presence(checks)
        self.check_views()
        outcomes = Counter(each.outcome for each in check_services(checks))
        print(f"calls were interrupted: {dict(check_interrupts(checks))}")
        print(f"closes have not reached: { {each: each.unreached for each in record.lives if each.unreached} }")
        print(f"{checks.replayed_count()} messages were replayed to {len(record.subscriptions)} subscriptions")
        print(f"requests and streams have ended with {dict(outcomes)}")

    def check_views(self) -> None:
        views_count = 0
        for program in self.programs:
            for _, _, is_view, spoiled in program.journal.find("kept"):
                assert spoiled == [], f"frames of {program.life} have changed"
                views_count += is_view
        assert views_count > 0
        print(f"{views_count} frames were kept as views")


class Record:
    """The lives and subscriptions of the journals."""

    def __init__(self, programs: list[Program]) -> None:
        self.lives = [replace(each.life, published=[], sessions=defaultdict(list), faults=[]) for each in programs]
        self.subscriptions: list[Subscription] = []
        self._messages: dict[tuple[str, str, int], Published] = {}
        self._interrupted: set[Published] = set()
        for life, program in zip(self.lives, programs, strict=True):
            life.events = program.journal.events
            self._read_publisher(life, program.journal.events)
            self._find_stalls(life, program.journal.events)
        for life, program in zip(self.lives, programs, strict=True):
            self._read_sessions(life, program.journal.events)
            self._read_subscriptions(life, program.journal.events)
        self._drop_unpublished()
        self._find_delays()

    def add_fault(self, lives: Sequence[Life], span: Span) -> None:
        """A fault of the relay concerns all."""
        for life in self.lives if any(each.is_relay for each in lives) else lives:
            life.faults.append(span)

    def _read_publisher(self, life: Life, events: list[list[Any]]) -> None:
        for time_s, *event in events:
            match event:
                case ["began", caller, serial, topic, padding_bytes, is_retained, headers]:
                    message = Published(life, caller, serial, topic, padding_bytes, time_s, is_retained=is_retained)
                    message.headers = headers
                    self._messages[life.label, caller, serial] = message
                    life.published.append(message)
                case ["done", caller, serial]:
                    self._messages[life.label, caller, serial].done_s = time_s
                case ["given up", caller, serial]:
                    self._messages[life.label, caller, serial].done_s = time_s
                    self._interrupted.add(self._messages[life.label, caller, serial])
        life.published.sort(key=lambda each: each.began_s)

    def _drop_unpublished(self) -> None:
        """An interrupted ``publish`` may not have happened. But if anybody has got its message, that is owed to all."""
        received = {arrival.message for each in self.subscriptions for arrival in each.arrivals}
        unpublished = self._interrupted - received
        for life in self.lives:
            life.published = [each for each in life.published if each not in unpublished]

    def _find_stalls(self, life: Life, events: list[list[Any]]) -> None:
        times_s = sorted(time_s for time_s, kind, *_ in events if kind in ("began", "rested"))
        for from_s, to_s in pairwise(times_s):
            if to_s - from_s > STALL_S:
                self.add_fault([life], Span(from_s, to_s))

    def _find_delays(self) -> None:
        """A busy machine may delay the thread of a node, while its program writes to the journal in time."""
        pair_of = cache(partial(Pair, calm_s=CALM_S))
        delays: dict[Life, list[Span]] = defaultdict(list)
        for subscription in self.subscriptions:
            is_held = subscription.is_handler and subscription.left_s < inf
            for read_s, message, is_retained, *_ in [] if is_held else subscription.arrivals:
                is_live = not is_retained and message.began_s > subscription.entered_s
                if is_live and read_s - message.began_s > DELAY_S:
                    delay = Span(message.began_s, read_s)
                    if not pair_of(message.life, subscription.life).has_break(*delay):
                        delays[subscription.life].append(delay)
        for life, spans in delays.items():
            life.faults += merged(spans)

    def _read_sessions(self, life: Life, events: list[list[Any]]) -> None:
        sessions: dict[str, Session] = {}
        for time_s, *event in events:
            match event:
                case ["up", _, name, _]:
                    sessions[name] = Session(time_s)
                    peers = [each for each in self.lives if each.name == name and each.started_s < time_s]
                    if peers:  # else it was killed before it could write its name
                        life.sessions[peers[-1]].append(sessions[name])
                case ["down", _, name, reason]:
                    sessions[name].down_s = time_s
                    sessions[name].has_goodbye = reason == "left"

    def _read_subscriptions(self, life: Life, events: list[list[Any]]) -> None:
        by_key: dict[int, Subscription] = {}
        for time_s, *event in events:
            match event:
                case ["asked", key, topics, option, replay_s, past_s, is_handler]:
                    by_key[key] = Subscription(life, topics, option, replay_s, past_s, time_s, is_handler=is_handler)
                case ["entered", key]:
                    by_key[key].entered_s = time_s
                    self.subscriptions.append(by_key[key])
                case ["left", key]:
                    by_key[key].left_s = time_s
                case ["returned", key]:
                    by_key[key].returned_s.append(time_s)
                case ["stopped", key]:
                    by_key[key].stopped_s = time_s
                case ["got", key, label, caller, serial, *attributes]:
                    by_key[key].got.append(Arrival(time_s, self._messages[label, caller, serial], *attributes))
                case ["lagged", key, *attributes]:
                    by_key[key].got.append(Gap(time_s, *attributes))


@pytest.mark.timeout(600)
@pytest.mark.parametrize("rest_s", [SHORT_REST_S, pytest.param(LONG_REST_S, marks=pytest.mark.soak)])
@pytest.mark.parametrize("seed", os.environ.get("BUS_SEEDS", "1").split())
def test_each_message_arrives_in_order_and_once_or_has_an_excuse(seed: str, rest_s: float, tmp_path: Path) -> None:
    with Lab(3, seed=int(seed)) as lab, ExitStack() as stack:
        Campaign(lab, tmp_path, stack, int(seed), rest_s).run()
