"""Timeouts and restores for each kind of handler, with real threads and both databases.

A simulation skips the path on which a consumer's thread runs its own transactions. Each kind has a queue of its name.
"""

import asyncio
import threading
from collections import defaultdict

import pytest

import zmqcluster as zc
from tests.support.bus.queue_scripts import DATABASES
from tests.support.postgres_server import WITHIN_S, new_database
from tests.support.running import until
from tests.support.stores.either_store import execute
from zmqcluster.__main__ import main as command

pytestmark = pytest.mark.cluster

FUNCTIONS = ("plain", "async")
METHODS = ("self", "name", "singleton", "worker")
KINDS = (*FUNCTIONS, *METHODS)
TASKS = """
SELECT q.name, m.id, state, failed_count, token
FROM zmqcluster_tasks t JOIN zmqcluster_messages m USING (number) JOIN zmqcluster_queues q ON q.id = t.queue
"""


class Account(zc.GenServer, durable="handler_kinds.accounts"):
    balance: int = 0

    @zc.call
    def deposit(self, cents):
        self.balance += cents
        return self.balance

    @zc.call
    async def book(self, payment):
        self.balance += payment.value
        await Bank.current.hold("worker", payment)


class Clerk(zc.GenServer):
    async def init(self, kind, options=None):
        self.kind = kind
        if options is not None:
            await Bank.current.bus.consume("t", self.book, queue=kind, **options)

    @zc.call
    async def book(self, payment):
        await Bank.current.book(self.kind, payment)


class Bank:
    """Each kind of handler books a payment in an account of its own. It then holds the message "held" until told."""

    current = None

    def __init__(self, store):
        self.store = store
        self.bus = zc.AsyncBus("bank")
        self.accounts = zc.Workers(Account)
        self.client = zc.client(self.accounts)
        self.may_return = threading.Event()
        self.begun = defaultdict(list)

    def run(self, scenario, **options):
        async def main():
            await self.start(options)
            try:
                await scenario()
            finally:
                self.may_return.set()

        zc.run(main, name="bank@127.0.0.1", topologies=[zc.Local()], store=self.store)

    async def start(self, options):
        async def book(payment):
            await self.book("async", payment)

        names, supervisor = zc.ClusterRegistry("names"), zc.ClusterSupervisor("clerks")
        await zc.Supervisor.start_link(
            [
                *(self.bus, self.accounts, names, supervisor),
                zc.Singleton(supervisor, "clerk", Clerk, "singleton", name=names.via("clerk")),
                zc.ChildSpec("name", Clerk, ("name",), name="clerk"),
                zc.ChildSpec("self", Clerk, ("self", options)),
            ]
        )
        handlers = {
            "plain": self.book_in_thread,
            "async": book,
            "name": Clerk.at("clerk").book,
            "singleton": Clerk.at(names.via("clerk")).book,
            "worker": self.accounts["worker"].book,
        }
        for kind, handler in handlers.items():
            await self.bus.consume("t", handler, queue=kind, **options)

    def deposit(self, kind, payment):
        return self.accounts[kind].deposit.within(WITHIN_S).once(payment.id)

    def book_in_thread(self, payment):
        self.client.run(self.deposit("plain", payment), payment.value)
        self.begun["plain"].append(payment.id)
        assert payment.id != "held" or self.may_return.wait(WITHIN_S)

    async def book(self, kind, payment):
        await self.deposit(kind, payment)(payment.value)
        await self.hold(kind, payment)

    async def hold(self, kind, payment):
        self.begun[kind].append(payment.id)
        await until(lambda: payment.id != "held" or self.may_return.is_set(), WITHIN_S)

    async def balances(self):
        return {kind: await self.accounts[kind].deposit.within(WITHIN_S)(0) for kind in KINDS}

    async def tasks_once(self, condition):
        """Return the state, the failed attempts and the token by queue and id, when they meet the condition."""
        async with asyncio.timeout(WITHIN_S):
            while True:
                tasks = {row[:2]: row[2:] for row in await asyncio.to_thread(execute, self.store, TASKS)}
                if condition(tasks):
                    return tasks
                await asyncio.sleep(0.05)

    async def command(self, *arguments):
        assert await asyncio.to_thread(command, [*arguments, "--store", self.store]) == 0


@pytest.fixture(params=DATABASES)
def bank(request, tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Bank, "current", Bank(new_database() if request.param == "postgres" else "bank.db"))
    return Bank.current


def have_timed_out(tasks):
    return all(state in ("paused", "failed") for state, *_ in tasks.values())


def test_hung_handler_fails_only_its_message_and_its_late_success_counts(bank, caplog, capsys):
    async def scenario():
        await bank.bus.enqueue("t", 1, id="held")
        before = await bank.tasks_once(lambda tasks: have_timed_out(tasks) and tasks["async", "held"][0] == "failed")
        await bank.bus.enqueue_many("t", [10, 100], ids=["next", "cancelled"])
        tasks = await bank.tasks_once(have_timed_out)
        assert {key: task[:2] for key, task in tasks.items()} == {
            ("plain", "held"): ("failed", 1),
            ("async", "held"): ("failed", 2),
            **{(kind, "held"): ("paused", 1) for kind in METHODS},
            **{(kind, each): ("paused", 0) for kind in METHODS for each in ("next", "cancelled")},
        }
        assert before.items() <= tasks.items(), "a consumer with a free place has fetched its overdue message again"

        for kind in METHODS:
            assert await bank.bus.stored_queue(kind).cancel("cancelled")
        assert "may still take effect" not in caplog.text
        await bank.command("queues", "--queue", "async", "--cancel", "held")
        assert "may still take effect" in capsys.readouterr().err

        bank.may_return.set()
        await bank.tasks_once(lambda tasks: not tasks)
        assert await bank.balances() == dict.fromkeys(FUNCTIONS, 111) | dict.fromkeys(METHODS, 11)
        assert [bank.begun[kind] for kind in METHODS] == [["held", "next"]] * len(METHODS)

    bank.run(scenario, timeout_s=2, retries=1, concurrency=4)


def test_late_success_acknowledges_a_dead_letter(bank):
    async def scenario():
        await bank.bus.enqueue("t", 1, id="held")
        tasks = await bank.tasks_once(have_timed_out)
        assert [task[:2] for task in tasks.values()] == [("failed", 1)] * len(KINDS)
        bank.may_return.set()
        await bank.tasks_once(lambda tasks: list(tasks) == [("async", "held")])  # which was cancelled
        assert await bank.balances() == dict.fromkeys(KINDS, 1)

    bank.run(scenario, timeout_s=1, retries=0)


@pytest.mark.parametrize("timeout_s", [None, 1], ids=["running", "overdue"])
def test_success_from_before_a_restore_loses_no_payment(bank, timeout_s):
    async def scenario():
        await until(lambda: len(bank.begun) == len(KINDS), WITHIN_S)
        if timeout_s is not None:
            await bank.tasks_once(lambda tasks: all(tasks[kind, "held"][1] for kind in KINDS))
        await bank.command("restore", "monday.db", "--replace")
        bank.may_return.set()
        await bank.tasks_once(lambda tasks: not tasks)
        assert await bank.balances() == dict.fromkeys(KINDS, 11)

    with zc.Bus("bank", store=bank.store) as bus:
        for kind in KINDS:
            bus.consume("t", print, queue=kind).stop()
        bus.enqueue_many("t", [1, 10], ids=["held", "next"])
    assert command(["backup", "monday.db", "--store", bank.store]) == 0
    bank.run(scenario, timeout_s=timeout_s)
