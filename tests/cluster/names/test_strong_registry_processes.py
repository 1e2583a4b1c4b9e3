"""StrongRegistry with OS processes that are frozen, killed and blocked: the name moves, and a term has one writer."""

import contextlib
import queue
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.discovery.etcd_cluster import needs_etcd, running_etcd
from tests.support.names.strong_node import HUNG_S, SCHEMA
from tests.support.node_process import ROOT, free_name
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits
from zmqcluster.network.protocol.timing import Timing

pytestmark = pytest.mark.cluster

LIMITS = LeaseLimits.of(Timing.lan().silence_ms)
LEADER_S_MAX = 2.0  # so long etcd's leader may renew leases after it has lost the majority; the next one adds that time
LATE_S = 40.0  # a machine may be busy
BLOCKED_STATUS = 75


class Candidate:
    """A node whose worker waits for the name."""

    def __init__(self, database: str, voters: list[str]) -> None:
        self.held: queue.Queue[int] = queue.Queue()  # the tokens, as they come
        self._database = database
        self.process = start(free_name("candidate"), database, voters, subprocess.PIPE)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout
        with self.process.stdout as lines:
            for line in lines:
                self.held.put(int(line.split()[1]))

    def freeze(self, for_s: float) -> None:
        """Stop the process, but not while it has the database locked: the standby would wait for it."""
        self.process.send_signal(signal.SIGSTOP)
        while is_locked(self._database):
            self.process.send_signal(signal.SIGCONT)
            time.sleep(0.005)
            self.process.send_signal(signal.SIGSTOP)
        time.sleep(for_s)
        self.process.send_signal(signal.SIGCONT)

    def block(self, for_s: float) -> None:
        """Block the event loop."""
        assert self.process.stdin
        self.process.stdin.write(f"block {for_s}\n")
        self.process.stdin.flush()

    def close(self) -> None:
        assert self.process.stdin
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()
        self._reader.join()


def start(name: str, database: str, voters: list[str], pipe: int = subprocess.DEVNULL) -> subprocess.Popen[str]:
    program = "from tests.support.names.strong_node import serve; serve()"
    command = [sys.executable, "-c", program, name, database, *voters]
    return subprocess.Popen(command, cwd=ROOT, stdin=pipe, stdout=pipe, text=True)


def is_locked(database: str) -> bool:
    with contextlib.closing(sqlite3.connect(database, timeout=0, isolation_level=None)) as db:
        try:
            db.execute("BEGIN IMMEDIATE")
            db.execute("ROLLBACK")
        except sqlite3.OperationalError:
            return True
    return False


@pytest.fixture
def database(tmp_path: Path) -> str:
    path = str(tmp_path / "writes.db")
    with contextlib.closing(sqlite3.connect(path)) as db:
        db.executescript(SCHEMA)
    return path


@contextlib.contextmanager
def running_voters() -> Iterator[list[str]]:
    """Run three nodes that only vote."""
    voters = [free_name(name) for name in "abc"]
    processes = [start(voter, "", voters) for voter in voters]
    try:
        yield voters
    finally:
        for process in processes:
            process.kill()
            process.wait()


@pytest.fixture(params=["voters", pytest.param("etcd", marks=needs_etcd)])
def voters(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[list[str]]:
    """Three voters, or the three members of an etcd."""
    with running_voters() if request.param == "voters" else running_etcd(tmp_path) as running:
        yield running if isinstance(running, list) else running.endpoints


@pytest.fixture
def candidates(database: str, voters: list[str]) -> Iterator[list[Candidate]]:
    both = [Candidate(database, voters) for _ in range(2)]
    yield both
    for candidate in both:
        candidate.close()


def test_a_name_moves_when_its_node_is_frozen_killed_or_blocked(
    candidates: list[Candidate], database: str, voters: list[str]
) -> None:
    one, other = candidates
    lease_s, hold_s = LIMITS.lease_ms / 1000, LIMITS.hold_ms / 1000
    deadline_s = time.monotonic() + hold_s + LATE_S
    while one.held.empty() and other.held.empty():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)
    holder, standby = (other, one) if one.held.empty() else (one, other)
    tokens = [holder.held.get()]

    holder.freeze(lease_s * 0.6)
    time.sleep(1.0)
    holder.block(HUNG_S - 0.5)
    time.sleep(HUNG_S + 0.5)
    assert standby.held.empty() and holder.held.empty()  # a short pause and a long computation cost nothing

    holder.freeze(lease_s * 2)
    tokens.append(standby.held.get(timeout=LATE_S))
    time.sleep(1.0)
    if holder.process.poll() is not None:  # on a busy machine its loop was too late to end the worker
        assert holder.process.returncode == BLOCKED_STATUS
        holder = Candidate(database, voters)
        candidates.append(holder)
        time.sleep(5.0)

    standby.process.kill()
    has_nodes = "@" in voters[0]  # as voters: they can tell that a process of their host has ended
    tokens.append(holder.held.get(timeout=lease_s * 0.8 if has_nodes else LATE_S))

    holder.block(60.0)
    assert holder.process.wait(timeout=HUNG_S + lease_s + LATE_S) == BLOCKED_STATUS

    assert_one_writer_per_term(database, tokens)


@needs_etcd
def test_nobody_has_a_name_while_the_majority_of_etcd_is_down(database: str, tmp_path: Path) -> None:
    with running_etcd(tmp_path) as etcd, contextlib.ExitStack() as end:
        both = [Candidate(database, etcd.endpoints) for _ in range(2)]
        for candidate in both:
            end.callback(candidate.close)
        tokens = [first_token(both)]
        for member in etcd.members[:2]:
            member.kill()
        time.sleep(LIMITS.lease_ms / 1000 + LEADER_S_MAX + 1.0)
        written = count_writes(database)
        time.sleep(2.0)
        assert count_writes(database) == written
        assert all(candidate.held.empty() for candidate in both)
        etcd.start(*etcd.members[:2])
        tokens.append(first_token(both))
        time.sleep(0.5)
    assert_one_writer_per_term(database, tokens)


def first_token(candidates: list[Candidate]) -> int:
    """Return the fencing token of the candidate that gets the name."""
    deadline_s = time.monotonic() + LATE_S
    while all(candidate.held.empty() for candidate in candidates):
        assert time.monotonic() < deadline_s
        time.sleep(0.05)
    return next(candidate.held.get() for candidate in candidates if not candidate.held.empty())


def count_writes(database: str) -> int:
    with contextlib.closing(sqlite3.connect(database)) as db:
        count: int = db.execute("SELECT count(*) FROM writes").fetchone()[0]
        return count


def assert_one_writer_per_term(database: str, tokens: list[int]) -> None:
    with contextlib.closing(sqlite3.connect(database)) as db:
        writes = db.execute("SELECT token, pid FROM writes ORDER BY rowid").fetchall()
    assert [token for token, _ in writes] == sorted(token for token, _ in writes)
    assert sorted({token for token, _ in writes}) == tokens
    assert len(set(writes)) == len(tokens)
