"""The progress campaign of stored queues: one program's trouble must not slow the healthy consumers.

A *healthy* consumer shares its queue with the victim of each fault. A *control* consumer is the same program on a queue
of its own. Both always have a backlog. Time is measured in messages that the control has handled, so a busy machine
fails no check. At the end, each confirmed message must have been handled, and only a victim's messages twice.

``QUEUE_SEEDS`` names the seeds, and ``QUEUE_FAULTS`` selects faults. The whole campaign is a soak run.
"""

from __future__ import annotations

import fcntl
import json
import os
import select
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path
from random import Random

import pytest

from tests.support.bus import busy_queue_program
from tests.support.bus.busy_queue_program import CONCURRENCY
from tests.support.bus.queue_journal import QueueEvent, read_events
from tests.support.bus.queue_scripts import await_value, query
from tests.support.postgres_server import new_database, pgbouncer
from tests.support.releases import NEW, OLD, needs_release
from tests.support.stores.stalling_proxy import StallingProxy

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(1200)]

SEEDS = [int(seed) for seed in os.environ.get("QUEUE_SEEDS", "1").split()]
CHOSEN_FAULTS = os.environ.get("QUEUE_FAULTS", "").split()
SHARED = "shared"
CONTROL = "control"
BACKLOG_COUNTS = {SHARED: 24 * CONCURRENCY, CONTROL: 8 * CONCURRENCY}  # three consumers can share the first
WINDOW_COUNT = 5 * CONCURRENCY  # about ten seconds
WINDOWS_BEYOND_LEASE = 4  # the last begins when the victim's leases have expired
SHARE_MIN = 0.6  # of the control's throughput, in each window
TAIL_BYTES = 40  # at the end of a request, the server has taken its locks and waits for the commit
WITHIN_S = 180


class ProgressCampaign:
    """The programs, the checks, and the faults that both databases have."""

    def __init__(self, folder: Path, store: str, seed: int, stack: ExitStack) -> None:
        self.folder = folder
        self.store = store
        self.store_of_victims = store
        self.stack = stack
        self.random = Random(seed)
        self.style = ("threads", "async")[seed % 2]
        self.journal = folder / "journal"
        self.journal.touch()
        self.new_lines = stack.enter_context(self.journal.open())
        self.partial_line = ""
        self.handled_counts: Counter[str] = Counter()  # by program
        self.enqueued_counts: Counter[str] = Counter()  # by queue
        self.handled_ids: dict[str, set[str]] = {SHARED: set(), CONTROL: set()}
        self.log = stack.enter_context((folder / "log").open("a"))
        self.programs: dict[str, subprocess.Popen[bytes]] = {}
        self.numbers = count()

    def faults(self) -> list[Callable[[], None]]:
        return [self.kill, self.fail_everything]

    def run(self, faults: list[Callable[[], None]], *, with_release: bool = False) -> None:
        self.start("producer")
        self.start("healthy", SHARED, self.style)
        self.start(CONTROL, CONTROL, self.style)
        if with_release:
            self.start("released", SHARED, "async", python=OLD)
        self.random.shuffle(faults)
        self.work_until(lambda: self.handled()["healthy"] >= CONCURRENCY)
        for fault in faults:
            print(f"\n{fault.__name__}:", end=" ", flush=True)
            fault()
        self.check_safety()
        assert not with_release or self.handled()["released"] > 0

    # --- programs

    def start(self, name: str, *arguments: str, python: str = NEW) -> None:
        environment = {
            "HOME": str(self.folder),
            "ZMQCLUSTER_RUN_DIR": str(self.folder / "run"),
            "ZMQCLUSTER_STORE": self.store_of_victims if name.startswith("victim") else self.store,
        }
        command = [python, "-I", busy_queue_program.__file__, name, self.journal, *arguments]
        program = subprocess.Popen(
            command, env=environment, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.log
        )
        self.programs[name] = self.stack.enter_context(program)
        self.stack.callback(program.kill)
        self.await_answer(name)

    def start_victim(self) -> str:
        name = f"victim{next(self.numbers)}"
        self.start(name, SHARED, self.random.choice(["async", "threads"]))
        self.check_works(name)
        return name

    def stop(self, name: str) -> None:
        self.programs[name].stdin.close()
        self.work_until(lambda: self.programs[name].poll() is not None)
        assert self.programs[name].returncode == 0

    def send(self, name: str, command: str) -> None:
        self.programs[name].stdin.write(f"{command}\n".encode())

    def await_answer(self, name: str) -> None:
        output = self.programs[name].stdout
        assert select.select([output], [], [], WITHIN_S)[0], f"{name} is blocked"
        assert output.readline() == b"done\n", f"{name} has ended: see {self.log.name}"

    def work_until(self, condition: Callable[[], bool]) -> None:
        """Keep both backlogs full meanwhile."""
        until_s = time.monotonic() + WITHIN_S
        while True:
            self.follow_journal()
            for queue, wanted_count in BACKLOG_COUNTS.items():
                backlog_count = self.enqueued_counts[queue] - len(self.handled_ids[queue])
                if (lacking_count := wanted_count - backlog_count) >= CONCURRENCY:
                    self.send("producer", f"enqueue {queue} {lacking_count}")
                    self.await_answer("producer")
            if condition():
                return
            assert time.monotonic() < until_s, f"no progress: see {self.log.name}"
            time.sleep(1)

    # --- checks

    def follow_journal(self) -> None:
        """Read only its new lines, or a long campaign would become too slow to refill the backlogs."""
        *lines, self.partial_line = (self.partial_line + self.new_lines.read()).split("\n")
        for event in (QueueEvent(*json.loads(line)) for line in lines):
            if event.kind == "confirmed":
                self.enqueued_counts[event.queue] += 1
            elif event.kind == "returned":
                self.handled_counts[event.program] += 1
                self.handled_ids[event.queue].add(event.id)

    def handled(self) -> Counter[str]:
        self.follow_journal()
        return self.handled_counts.copy()

    def check_works(self, name: str, messages_count: int = CONCURRENCY) -> None:
        goal = self.handled()[name] + messages_count
        program = self.programs[name]
        self.work_until(lambda: self.handled()[name] >= goal or program.poll() is not None)
        assert program.returncode is None, f"{name} has ended with the status {program.returncode}"

    def check_throughput(self, windows_count: int) -> None:
        for _ in range(windows_count):
            before = self.handled()
            self.check_works(CONTROL, WINDOW_COUNT)
            window = self.handled() - before
            share = window["healthy"] / window[CONTROL]
            print(f"{share:.2f}", end=" ", flush=True)
            assert share >= SHARE_MIN, f"the healthy consumer has fallen behind: {window}"

    def check_safety(self) -> None:
        for name in ("healthy", CONTROL):
            self.send(name, "hurry")
        unfinished = "SELECT * FROM zmqcluster_tasks JOIN zmqcluster_messages USING (number) WHERE topic <> 'withdrawn'"
        await_value(lambda: query(self.store, f"{unfinished} LIMIT 3"), [], WITHIN_S)
        events = read_events(self.journal)
        returned = [event for event in events if event.kind == "returned"]
        assert {event.id for event in returned} == {event.id for event in events if event.kind == "confirmed"}
        runs = Counter(event.id for event in returned if event.program in ("healthy", "released", CONTROL))
        assert [each for each, runs_count in runs.items() if runs_count > 1] == []

    # --- faults

    def kill(self) -> None:
        self.programs[self.start_victim()].kill()
        self.check_throughput(1)

    def fail_everything(self) -> None:
        began_s = time.monotonic()
        self.start("broken", SHARED, "failing")
        self.check_throughput(2)
        self.stop("broken")
        attempts = [event.tries for event in read_events(self.journal) if event.kind == "raised"]
        assert attempts
        assert sum(tries > 1 for tries in attempts) <= 2 * CONCURRENCY + time.monotonic() - began_s

    def check_beside_frozen(self, victim: str) -> None:
        self.check_throughput(WINDOWS_BEYOND_LEASE)
        self.heal()
        self.programs[victim].send_signal(signal.SIGCONT)
        self.check_works(victim, 2 * CONCURRENCY)
        self.stop(victim)

    def heal(self) -> None:
        """End the faults of the network, if there is one."""


class SqliteProgress(ProgressCampaign):
    def faults(self) -> list[Callable[[], None]]:
        return [*super().faults(), self.freeze_between_transactions]

    def freeze_between_transactions(self) -> None:
        """A process that is frozen within a transaction stops all writers of a SQLite file."""
        victim = self.start_victim()
        with Path(f"{self.store}-lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            self.programs[victim].send_signal(signal.SIGSTOP)
            os.waitpid(self.programs[victim].pid, os.WUNTRACED)
        self.check_beside_frozen(victim)


class PostgresProgress(ProgressCampaign):
    def __init__(self, folder: Path, store: str, seed: int, stack: ExitStack) -> None:
        super().__init__(folder, store, seed, stack)
        self.proxy = stack.enter_context(closing(StallingProxy(store)))
        self.store_of_victims = self.proxy.url

    def faults(self) -> list[Callable[[], None]]:
        own = [self.go_silent_in_requests, self.freeze_in_large_answer, self.freeze_producer, self.silence_operator]
        return super().faults() + own

    def heal(self) -> None:
        self.proxy.heal()

    def at_any_byte(self, data: bytes, is_request: bool) -> int | None:
        if not is_request or self.random.random() > 0.1:
            return None
        if is_append(data):
            return 0  # its last write arrives whole or not at all: see stores/postgres/queue_connection.py
        first = self.random.choice([0, max(0, len(data) - TAIL_BYTES)])
        return self.random.randrange(first, len(data))

    def freeze_when_stalled(self, victim: str) -> None:
        self.work_until(lambda: self.proxy.stalls_left == 0)
        self.programs[victim].send_signal(signal.SIGSTOP)

    def go_silent_in_requests(self) -> None:
        """Short outages leave the server with many half requests, which end at any byte. Then the victim freezes."""
        victim = self.start_victim()
        self.proxy.stall(self.at_any_byte, 12, client_gives_up=True)
        self.check_throughput(1)
        self.programs[victim].send_signal(signal.SIGSTOP)
        assert self.proxy.stalls_left < 12
        self.check_beside_frozen(victim)

    def freeze_in_large_answer(self) -> None:
        victim = self.start_victim()
        self.proxy.stall(in_large_value)
        self.freeze_when_stalled(victim)
        self.check_beside_frozen(victim)

    def freeze_producer(self) -> None:
        """Its half-sent value must not keep others from enqueueing, nor from creating a queue."""
        victim = f"victim{next(self.numbers)}"
        self.start(victim)
        self.proxy.stall(in_large_value)
        self.send(victim, f"enqueue {SHARED} {self.random.choice([1, 10])}")
        self.freeze_when_stalled(victim)
        self.send("producer", "declare new")
        self.await_answer("producer")
        self.check_throughput(1)
        self.heal()
        self.programs[victim].send_signal(signal.SIGCONT)
        self.await_answer(victim)
        self.stop(victim)

    def silence_operator(self) -> None:
        """Its half-sent cancels and purges must not stop any queue, nor keep others from purging."""
        victim = f"victim{next(self.numbers)}"
        self.start(victim)
        self.send(victim, "declare withdrawn")
        self.await_answer(victim)
        self.proxy.stall(self.at_any_byte, 12, client_gives_up=True)
        while self.proxy.stalls_left:
            self.send(victim, "withdraw")
            self.await_answer(victim)
            self.work_until(lambda: True)
        self.send("producer", "withdraw")
        self.await_answer("producer")
        self.check_throughput(1)
        self.heal()
        self.stop(victim)


def is_append(request: bytes) -> bool:
    """It is a pipeline, which ends with a Sync, and names a prepared statement of queues or takes the shared lock."""
    return request.endswith(b"S\0\0\0\4") and (b"zmqcluster_queues_" in request or b"xact_lock_shared" in request)


def in_large_value(data: bytes, _: bool) -> int | None:
    """Its zeros may travel as they are, in hexadecimal, or in Base64."""
    return len(data) if any(1000 * each in data for each in (b"\0", b"0", b"A")) else None


def test_one_kill_leaves_the_healthy_consumer_its_throughput(tmp_path: Path) -> None:
    with ExitStack() as stack:
        campaign = SqliteProgress(tmp_path, str(tmp_path / "queues.db"), 1, stack)
        campaign.run([campaign.kill])


@pytest.mark.soak
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("company", ["alone", pytest.param("mixed", marks=needs_release)])
@pytest.mark.parametrize("database", ["sqlite", "postgres", "pgbouncer"])
def test_healthy_consumer_keeps_its_throughput(tmp_path: Path, database: str, company: str, seed: int) -> None:
    """In mixed company, the queue also has a consumer of the last release."""
    with ExitStack() as stack:
        store = str(tmp_path / "queues.db") if database == "sqlite" else new_database()
        if database == "pgbouncer":
            store = stack.enter_context(pgbouncer(store, pool_size=40))
        campaign = (SqliteProgress if database == "sqlite" else PostgresProgress)(tmp_path, store, seed, stack)
        faults = [each for each in campaign.faults() if not CHOSEN_FAULTS or each.__name__ in CHOSEN_FAULTS]
        campaign.run(faults, with_release=company == "mixed")
