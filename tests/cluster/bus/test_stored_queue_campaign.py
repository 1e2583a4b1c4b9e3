"""Stored queues under faults, with real processes, databases and lease times. ``QUEUE_SEEDS`` names the seeds.

Three programs enqueue and consume. Each round has one fault, and ends when the queues are empty, so the checks know
which fault must explain a repeat. The seed draws the order of the faults, their victims, and each kind of Bus.
"""

import fcntl
import os
import signal
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path
from random import Random

import pytest

from tests.support.bus import queue_journal
from tests.support.bus.queue_journal import CONCURRENCY, QueueEvent, ids_of, read_events
from tests.support.bus.queue_program import run_program
from tests.support.bus.queue_scripts import await_value, query
from tests.support.forked_program import ForkedProgram
from tests.support.postgres_server import Server
from tests.support.stores.faulty_proxy import faulty_proxy
from zmqcluster.bus.stored_queues.leases import HEARTBEAT_S, LEASE_S

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(900)]

SEEDS = [int(seed) for seed in os.environ.get("QUEUE_SEEDS", "1").split()]
SLOTS = "abc"  # each has one program at a time
BEYOND_LEASE_S = LEASE_S + 2 * HEARTBEAT_S
WITHIN_S = 90
DAY_S = 86_400


class Campaign:
    """The programs, the rounds, and the faults that both databases have."""

    store: str  # the test's own way to it

    def __init__(self, folder: Path, seed: int, stack: ExitStack) -> None:
        self.folder = folder
        self.seed = seed
        self.stack = stack
        self.random = Random(seed)
        self.journal = folder / "journal"
        self.log = folder / "log"
        self.programs: dict[str, ForkedProgram] = {}
        self.names: dict[str, str] = {}
        self.numbers = count()
        self.clock_errors_s = dict.fromkeys(SLOTS, 0)
        self.victims: list[str] = []  # they may lose their leases in this round
        self.has_store_crashed = False  # which undoes the last turns

    def store_of(self, slot: str) -> str:
        return self.store

    def faults(self) -> list[Callable[[], None]]:
        return [self.kill_holder, self.kill_at_any_moment, self.kill_all, self.deploy, self.pause]

    def run(self) -> None:
        self.start(SLOTS)
        faults = self.faults()
        self.random.shuffle(faults)
        for fault in faults:
            print(fault.__name__, end=": ", flush=True)
            self.run_round(fault)
            self.check_all_members_take_work()
        assert "Traceback" not in self.log.read_text()

    def run_round(self, fault: Callable[[], None]) -> None:
        self.begin_round()
        self.tell(SLOTS, "produce")
        self.let_work()
        fault()
        self.tell(SLOTS, "release")
        self.let_work()
        self.tell(SLOTS, "rest")
        events = self.end_round()
        assert ids_of(events, "confirmed")
        print(dict(Counter(event.kind for event in events)), flush=True)

    def check_all_members_take_work(self) -> None:
        """No function returns, so a message that waits beside a free member would wait forever."""
        self.begin_round()
        self.tell(SLOTS, "hold")
        self.tell(SLOTS, "fill")
        places_count = len(SLOTS) * CONCURRENCY["workers"]
        await_value(lambda: len(ids_of(read_events(self.journal), "began", "workers")), places_count)
        self.tell(SLOTS, "release")
        self.end_round()

    def begin_round(self) -> None:
        self.journal.write_text("")
        self.victims = []
        self.has_store_crashed = False

    def end_round(self) -> list[QueueEvent]:
        await_value(lambda: query(self.store, "SELECT * FROM zmqcluster_tasks LIMIT 5"), [], WITHIN_S)
        events = read_events(self.journal)
        queue_journal.check_nothing_is_lost(events)
        queue_journal.check_order(events)
        if not self.has_store_crashed:
            queue_journal.check_cancelled_never_run(events, self.victims)
            queue_journal.check_repeats(events, self.victims)
            queue_journal.check_one_at_a_time(events, self.victims)
        return events

    # --- programs

    def start(self, slots: str) -> None:
        for slot in slots:
            number = next(self.numbers)
            self.names[slot] = f"{slot}{number}"
            environment = {
                "HOME": str(self.folder),
                "ZMQCLUSTER_RUN_DIR": str(self.folder / "run"),
                "ZMQCLUSTER_STORE": self.store_of(slot),
            }
            is_async = (self.seed + number) % 2 == 0
            arguments = (self.names[slot], self.journal, self.seed, is_async)
            program = ForkedProgram(run_program, arguments, environment, self.log)
            self.programs[slot] = self.stack.enter_context(closing(program))
        self.set_clocks(slots)

    def tell(self, slots: str, command: str) -> None:
        for slot in slots:
            print(command, file=self.programs[slot].stdin, flush=True)
            assert self.programs[slot].stdout.readline() == "done\n", self.log.read_text()

    def set_clocks(self, slots: str) -> None:
        for slot in slots:
            self.tell(slot, f"clock {self.clock_errors_s[slot]}")

    def let_work(self) -> None:
        time.sleep(self.random.uniform(1, 2))

    def choose_holder(self) -> str:
        """Return the slot of a program that runs a message until the fault is over."""
        slot = self.random.choice(SLOTS)
        self.tell(SLOTS, "hold")
        await_value(lambda: self.is_busy(slot), True)
        self.tell(SLOTS.replace(slot, ""), "release")
        return slot

    def is_busy(self, slot: str) -> bool:
        kinds = Counter(event.kind for event in read_events(self.journal) if event.program == self.names[slot])
        return kinds["began"] > kinds["returned"] + kinds["raised"]

    def kill(self, slots: str) -> None:
        for slot in slots:
            self.victims.append(self.names[slot])
            self.programs[slot].kill()
        self.start(slots)
        self.tell(slots, "produce")

    # --- faults

    def kill_holder(self) -> None:
        self.kill(self.choose_holder())

    def kill_at_any_moment(self) -> None:
        for slot in self.random.choices(SLOTS, k=2):
            self.tell(SLOTS, "fill")
            self.kill(slot)

    def kill_all(self) -> None:
        self.choose_holder()
        self.kill(SLOTS)

    def deploy(self) -> None:
        slot = self.random.choice(SLOTS)
        self.tell(slot, "rest")
        self.tell(SLOTS, "fill")
        self.programs[slot].terminate()
        assert self.programs[slot].wait(WITHIN_S) == 0
        self.start(slot)

    def pause(self) -> None:
        slot = self.choose_holder()
        self.victims.append(self.names[slot])
        self.programs[slot].send_signal(signal.SIGSTOP)
        time.sleep(BEYOND_LEASE_S)
        self.programs[slot].send_signal(signal.SIGCONT)


class SqliteCampaign(Campaign):
    def __init__(self, folder: Path, seed: int, stack: ExitStack) -> None:
        super().__init__(folder, seed, stack)
        self.store = str(folder / "queues.db")

    def faults(self) -> list[Callable[[], None]]:
        return [*super().faults(), self.hold_lock, self.step_clock_of_host]

    def hold_lock(self) -> None:
        self.choose_holder()
        with Path(f"{self.store}-lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            time.sleep(BEYOND_LEASE_S)

    def step_clock_of_host(self) -> None:
        self.choose_holder()
        for error_s in (2 * DAY_S, 0):
            self.clock_errors_s = dict.fromkeys(SLOTS, error_s)
            self.set_clocks(SLOTS)
            time.sleep(HEARTBEAT_S)


class PostgresCampaign(Campaign):
    """The server has a synchronous standby until its failover."""

    def __init__(self, folder: Path, seed: int, stack: ExitStack) -> None:
        super().__init__(folder, seed, stack)
        self.options = "-c fsync=off -c synchronous_standby_names=*"
        self.primary = stack.enter_context(closing(Server()))
        self.primary.start(self.options)
        self.standby = stack.enter_context(closing(Server(self.primary)))
        self.standby.start("-c fsync=off")
        self.store = self.primary.url
        self.proxies = {slot: stack.enter_context(faulty_proxy(self.primary.folder, seed)) for slot in SLOTS}

    def store_of(self, slot: str) -> str:
        return self.proxies[slot].url

    def faults(self) -> list[Callable[[], None]]:
        own = [self.cut_holder, self.cut_all, self.lose_answers, self.restart, self.fail_over, self.set_wrong_clocks]
        return super().faults() + own

    def cut(self, slots: str) -> None:
        for slot in slots:
            self.proxies[slot].is_cut = True
        time.sleep(BEYOND_LEASE_S)
        for slot in slots:
            self.proxies[slot].is_cut = False

    def cut_holder(self) -> None:
        slot = self.choose_holder()
        self.victims.append(self.names[slot])
        self.cut(slot)

    def cut_all(self) -> None:
        self.choose_holder()
        self.cut(SLOTS)

    def lose_answers(self) -> None:
        for proxy in self.proxies.values():
            proxy.lost_share = 0.15
        await_value(lambda: sum(proxy.lost_count for proxy in self.proxies.values()) >= 80, True, WITHIN_S)
        for proxy in self.proxies.values():
            proxy.lost_share = 0

    def crash_primary(self) -> None:
        self.has_store_crashed = True
        self.primary.crash()
        self.let_work()

    def restart(self) -> None:
        self.tell(SLOTS, "fill")
        self.crash_primary()
        self.primary.start(self.options)

    def fail_over(self) -> None:
        """The standby misses the last commits, so none of these may have been confirmed."""
        self.standby.crash()
        self.let_work()
        self.crash_primary()
        self.options = "-c fsync=off"
        self.primary = self.standby
        self.primary.start(self.options)
        self.store = self.primary.url
        for proxy in self.proxies.values():
            proxy.target = self.primary.folder
        self.primary.promote()

    def set_wrong_clocks(self) -> None:
        self.choose_holder()
        self.clock_errors_s = {slot: self.random.randint(-2 * DAY_S, 2 * DAY_S) for slot in SLOTS}
        self.set_clocks(SLOTS)
        time.sleep(HEARTBEAT_S)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("campaign", [SqliteCampaign, PostgresCampaign], ids=["sqlite", "postgres"])
def test_stored_queues_keep_their_promise_under_faults(tmp_path: Path, campaign: type[Campaign], seed: int) -> None:
    with ExitStack() as stack:
        campaign(tmp_path, seed, stack).run()
