"""The bank of tests/support/durable/bank.py on three real nodes and PostgreSQL, while each in turn gets kill -9."""

import random
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest

from tests.support.durable import bank
from tests.support.durable.bank import Book, Entry
from tests.support.durable.bank_node import KEYS, order_of
from tests.support.node_process import free_name
from tests.support.postgres_server import new_database, sql
from tests.support.readme import ROOT
from zmqcluster.core import decode
from zmqcluster.durable.state.state_format import decode_state

pytestmark = pytest.mark.cluster

ORDERS_COUNT = (20, 60)  # that a new node has given before the next kill, from and to
WITHIN_S = 90.0
# One statement, so one snapshot.
SNAPSHOT = f"""
SELECT 'state', name, ''::bytea, state FROM zmqcluster_state WHERE kind = '{bank.KIND}'
UNION ALL SELECT 'entry', name, key, value FROM zmqcluster_rows WHERE kind = '{bank.KIND}' AND collection = 'audit'
UNION ALL SELECT 'letter', name, id, body FROM zmqcluster_mail
ORDER BY 3
"""


class RealBank:
    """The processes of the nodes, and the audit of their database."""

    def __init__(self, folder: Path) -> None:
        self.url = new_database()
        self.names = [free_name(name) for name in "abc"]
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self.outputs: dict[str, Path] = {}  # of the running nodes
        self.under_way_max = 0
        self._folder = folder
        self._first_numbers = count(1_000_000, 1_000_000)

    def start(self, name: str) -> None:
        first = next(self._first_numbers)
        self.outputs[name] = self._folder / f"{first}.out"
        program = "from tests.support.durable.bank_node import serve; serve()"
        command = [sys.executable, "-c", program, str(first), name, self.url, *self.names]
        with self.outputs[name].open("w") as output, (self._folder / f"{first}.log").open("w") as log:
            self.nodes[name] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=log, cwd=ROOT)

    def kill(self, name: str) -> None:
        with self.nodes.pop(name) as node:
            node.kill()

    def lines(self, name: str) -> list[str]:
        return self.outputs[name].read_text().split()

    def acknowledged(self) -> list[int]:
        lines = [line for output in self._folder.glob("*.out") for line in output.read_text().split("\n")[:-1]]
        return [int(line) for line in lines if line != "over"]

    def audit(self) -> tuple[dict[str, Book], list[bytes]]:
        """Check what is committed now; return the books and the letters."""
        balances, mail = {}, []
        entries: defaultdict[str, list[Entry]] = defaultdict(list)
        for what, name, _, value in sql(self.url, SNAPSHOT):
            if what == "state":
                balances[name] = decode_state(value)["balance"]
            elif what == "entry":
                entries[name].append(decode(value))
            else:
                mail.append(value)
        books = {key: Book(balances.get(key, bank.OPENING_BALANCE), entries[key]) for key in KEYS}
        orders = {entry.number: order_of(entry.number) for book in books.values() for entry in book.entries}
        assert [*bank.unbalanced(books, mail), *bank.wrong(books, orders)] == []
        self.under_way_max = max(self.under_way_max, len(mail))
        return books, mail

    def wait_until(self, is_done: Callable[[], object]) -> None:
        deadline_s = time.monotonic() + WITHIN_S
        while not is_done():
            is_running = all(node.poll() is None for node in self.nodes.values())
            assert is_running and time.monotonic() < deadline_s, f"see the logs in {self._folder}"
            time.sleep(0.05)

    def work(self, name: str, orders_count: int) -> None:
        """Audit until the node has given so many orders."""
        self.wait_until(lambda: self.lines(name))
        self.wait_until(lambda: self.audit() and len(self.lines(name)) >= orders_count)


@pytest.fixture
def real_bank(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RealBank]:
    with tempfile.TemporaryDirectory(prefix="zc-") as run_dir:  # the paths of pytest are too long for sockets
        monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", run_dir)
        started = RealBank(tmp_path)
        try:
            yield started
        finally:
            for name in list(started.nodes):
                started.kill(name)


@pytest.mark.parametrize(
    "kills_count", [3, pytest.param(60, marks=[pytest.mark.soak, pytest.mark.timeout(1_200)])], ids="{} kills".format
)
def test_money_is_constant_and_each_transfer_counts_once(real_bank: RealBank, kills_count: int) -> None:
    for name in real_bank.names:
        real_bank.start(name)
    for name in real_bank.names:
        real_bank.work(name, ORDERS_COUNT[0])
    for _ in range(kills_count):
        victim = random.choice(real_bank.names)
        real_bank.kill(victim)
        real_bank.audit()
        real_bank.start(victim)
        real_bank.work(victim, random.randint(*ORDERS_COUNT))

    for node in real_bank.nodes.values():
        assert node.stdin is not None
        node.stdin.close()
    real_bank.wait_until(lambda: all(real_bank.lines(name)[-1] == "over" for name in real_bank.names))
    real_bank.wait_until(lambda: not real_bank.audit()[1])
    books, _ = real_bank.audit()
    assert list(bank.unfinished(books, real_bank.acknowledged())) == []
    assert real_bank.under_way_max > 0
    print(f"{len(real_bank.acknowledged())} orders; at most {real_bank.under_way_max} letters were under way")
