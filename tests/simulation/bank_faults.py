"""The bank of tests/support/bank.py under random faults of the network, the nodes and their store: ``run_seed``.

At every commit: the balances and the cheques under way add up to what the bank began with, and each audit log agrees
with its balance. After every fault: no order is paid or settled twice, early, or out of order for its pair.
Beside the accounts, deposit boxes forget themselves if they are empty: no deposit is ever deleted, or there twice.
After the last heal: every acknowledged order is paid, every cheque has arrived or was refunded, and no letter is left.

``python -m tests.simulation.bank_faults 17`` runs one seed, and prints its trace; with ``200 5000`` it runs that range.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import count, pairwise
from typing import Any, TypeVar

import zmqcluster as zc
from tests.simulation.campaigns import run_command, simulated
from tests.simulation.durable_campaign import JOIN_MS_MAX, TIMING, here
from tests.simulation.faults_under_load import FaultsUnderLoad
from tests.support import bank
from tests.support.bank import ACCOUNTS, BOX_KIND, BOXES, KIND, Book, Order
from zmqcluster.core import decode
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.state_format import decode_state
from zmqcluster.stores.row_store import RowChange, Stage
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import SimulatedStore, Simulation
from zmqcluster.testing.simulated_network import short_name

__all__ = ["BankStore", "run_seed"]

KEYS = [f"account {number}" for number in range(4)]
FAULTS = ["cut", "cut_one_way", "blip", "reset", "crash", "crash", "restart", "bounce", "leave", "stall", "heal"]
FAULTS += ["lose_store", "find_store", "freeze_minority", "block_minority", "cut_minority", "cut_minority", "idle"]
FAULTS += ["blackout", "rolling_restart", "stop_after_lost_answer", "stop_after_lost_answer"]
FAULTS_COUNT = (1, 4)  # per run, from and to
ORDERS_COUNT = (1, 4)  # at a time
PAUSES_MS = (5, 20, 50, 100, 400, 1_500)  # from the orders to the fault, which mostly meets them under way
FATES = {"accepted": 0.75, "refused": 0.2, "void": 0.05}
POISON_SHARE = 0.1  # of the seeds, because the retries of a poison cheque take long
LOSS_SHARES = (0.0, 0.03, 0.1)  # of the requests of a run that lose their answer; as many arrive late
LATE_S = (0.0, 1.5)
RECONNECT_S = (0.0, 2.0)  # of a node whose request has hung
HUNG_S = 30.0  # until a request without an answer times out
SETTLE_MS_MAX = 120_000  # after the last heal; a poison cheque holds up its pair for 30 s

T = TypeVar("T")


class BankStore(SimulatedStore):
    """Also loses answers and executes requests after their timeout. It audits the sums at every commit."""

    def __init__(self, chance: random.Random) -> None:
        super().__init__()
        self._chance = chance
        self.loss_share = chance.choice(LOSS_SHARES)
        self.present_stage = chance.choice([Stage.NEW, Stage.SHARED, Stage.UPGRADED])  # the first node upgrades it
        self.books = {key: Book() for key in KEYS}
        self.problems: list[str] = []  # of the first commit that had any
        self.counts: Counter[str] = Counter()  # of what has happened
        self.note: Callable[[str, str], None] = lambda who, event: None
        self.hangs_for: str | None = None  # the next commit with rows of this node gets no answer
        self._reconnecting: set[str] = set()
        self._changed: set[str] = set()
        self.on_commit.append(lambda _: self.audit())

    async def save(self, changes: list[Change]) -> list[bool]:
        node = short_name(zc.node().name)
        if node in self._reconnecting:
            self._reconnecting.remove(node)
            await asyncio.sleep(self._chance.uniform(*RECONNECT_S))
        accepted = await super().save(changes)
        if node == self.hangs_for and any(isinstance(each, RowChange) and each.rows.written for each in changes):
            self.hangs_for = None
            self._reconnecting.add(node)
            self._count("commit hangs")
            await asyncio.sleep(HUNG_S)
            raise TimeoutError("the answer has not arrived in time")
        return accepted

    def _note(self, event: str) -> None:
        self._count(event)

    def _save(self, change: Change) -> bool:
        deposits = self.deposits(change.key.name) if change.key.kind == BOX_KIND else None
        is_accepted = super()._save(change)
        if deposits is not None and change.state is None:
            self._count("box is forgotten" if is_accepted else "deletion is refused", f": {change.key.name}")
            if is_accepted and deposits:
                self.problems.append(f"{change.key.name} is forgotten with the deposits {deposits}")
        if change.key.kind == KIND:
            self._changed.add(change.key.name)
            self._count("accepted" if is_accepted else "refused", f": {change.key.name} of {change.writer}")
        return is_accepted

    def deposits(self, box: str) -> list[int]:
        saved = self._row(Key(BOX_KIND, box))[1].state
        return [] if saved is None else decode_state(saved)["deposits"]

    def audit(self) -> None:
        """Read the books that a commit may have changed, and check the sums."""
        for name in sorted(self._changed):
            before, self.books[name] = self.books[name], self._book(Key(KIND, name))
            for entry in self.books[name].entries[len(before.entries) :]:
                self._count(entry.what, f": order {entry.number} at {name}")
        self._changed.clear()
        if not self.problems:
            self.problems = list(bank.unbalanced(self.books, (letter.body for letter in self.mail_table.letters())))
            for problem in self.problems:
                self.note("store", problem)

    def _count(self, event: str, detail: str = "") -> None:
        self.counts[event] += 1
        self.note("store", event + detail)

    def _book(self, key: Key) -> Book:
        saved = self._row(key)[1].state
        if saved is None:
            return Book()
        state = decode_state(saved)
        rows = self.row_table.rows_of(key, state.get(LIFE, 0))
        return Book(state["balance"], [decode(row.value) for row in rows if row.collection == "audit"])


class BankCampaign(FaultsUnderLoad):
    """The run of one seed. Faults overlap."""

    def __init__(self, simulation: Simulation, store: BankStore) -> None:
        super().__init__(simulation, FAULTS)
        self.store = store
        store.note = simulation.trace.add
        self.fates = FATES | ({"poison": 0.05} if self.chance.random() < POISON_SHARE else {})
        self.orders: dict[int, Order] = {}
        self.acknowledged: set[int] = set()
        self.repeated: list[tuple[str, str, Order]] = []  # style, payer, order: those with an idempotency key
        self.enqueued: list[tuple[str, int, int]] = []  # payer, and two orders that were enqueued one after the other
        self.boxes: list[str] = []  # each is opened empty, and gets deposits and requests to close while it is new
        self.deposited: dict[int, str] = {}  # the box of each acknowledged deposit
        self._deposits = count(1)
        self._is_stopping = False
        self.problems: list[str] = []

    def run(self) -> None:
        """Run the campaign. Raises AssertionError if a promise does not hold."""
        self.run_faults(dict.fromkeys(self.simulation.names, bank.main))
        self.settle()  # first without calls, which would wake the accounts
        self.simulation.run_on(self.survivor, self._repeat_orders, within_ms=60_000)
        self.settle()
        self.simulation.run_on(self.survivor, self._compare_statements, within_ms=60_000)
        self.check()

    # --- faults

    def run_faults(self, programs: Mapping[str, Callable[[], Any]]) -> None:
        """Start the nodes, cause faults under load, and heal the cluster.

        The last fault is a kill: no later call makes up for the hints, timers and pushes that its node takes with it.
        """
        for name, program in programs.items():
            self.simulation.start(name, program)
        self.simulation.holds(self.mesh, JOIN_MS_MAX)
        for fault in [self.fault] * self.chance.randint(*FAULTS_COUNT) + [self.crash]:
            self.call_some()
            self.simulation.run_ms(self.chance.choice(PAUSES_MS))
            fault()
            self.check()
        self.end_faults()
        self.simulation.holds(self.mesh, JOIN_MS_MAX)

    def lose_store(self) -> None:
        self.store.away = set(self.chance.sample(self.simulation.names, self.chance.randint(1, 3)))
        self.simulation.trace.add("store", f"away from {sorted(self.store.away)}")

    def find_store(self) -> None:
        self.store.away = set()

    def idle(self) -> None:
        """The accounts go to sleep, some with cheques that are not due yet."""
        self.simulation.run_ms(2_500)

    def blackout(self) -> None:
        """All nodes are killed, and only the store remains."""
        if self.stalled is not None:
            self.stall()
        for name in self.simulation.running:
            self.simulation.crash(name)
        self.simulation.run_ms(self.chance.choice(PAUSES_MS))
        self.simulation.restart(self.survivor)

    def rolling_restart(self) -> None:
        for name in self.awake:
            self.call_some()
            self.simulation.run_ms(self.chance.choice(PAUSES_MS[:4]))
            self.simulation.stop(name)
            self.simulation.restart(name)

    def stop_after_lost_answer(self) -> None:
        """A commit is applied, its answer never comes, and its node stops while the workers are called."""
        if (name := self._victim()) is None:
            return
        others = [node for node in self.awake if node != name]
        self.store.hangs_for, self._is_stopping = name, True
        if others:
            self.call_through_stop(self.chance.choice(others))
        self.simulation.run_ms(250)
        self.simulation.stop(name)
        self.store.hangs_for, self._is_stopping = None, False

    def call_through_stop(self, node: str) -> None:
        """Place orders whose callers outlast a stop, and keep changing the accounts, so that successors commit."""
        for payer in KEYS:
            self.simulation.spawn(node, self._order, "patient call", payer, self._new_order("patient call"))
        self.simulation.spawn(node, self._keep_calling, [ACCOUNTS[key].visit for key in KEYS])

    async def _keep_calling(self, methods: list[Any], *arguments: Any) -> None:
        while self._is_stopping:
            await asyncio.sleep(0.2)
            calls = (self._try("visit", method.within(0.8), *arguments) for method in methods)
            await asyncio.gather(asyncio.sleep(0.8), *calls)

    def end_faults(self) -> None:
        self.find_store()
        self.store.loss_share = 0.0
        super().end_faults()

    # --- callers

    def call_some(self) -> None:
        if self.awake:
            self._use_boxes()
        for _ in range(self.chance.randint(*ORDERS_COUNT) if self.awake else 0):
            node, payer = self.chance.choice(self.awake), self.chance.choice(KEYS)
            style = self.chance.choice(["call", "call", "once", "enqueue", "enqueue once", "enqueue later", "visit"])
            if style == "visit":
                self.simulation.spawn(node, self._try, f"visit {payer}", ACCOUNTS[payer].visit)
                continue
            orders = [self._new_order(style) for _ in range(self.chance.randint(1, 3))]
            self.repeated += [(style, payer, order) for order in orders if style.endswith("once")]
            if style == "enqueue":
                self.simulation.spawn(node, self._enqueue_in_order, payer, orders)
            else:
                for order in orders:
                    self.simulation.spawn(node, self._order, style, payer, order)

    def _use_boxes(self) -> None:
        """Deposit into the last box, and ask it to close from any node, which may have a stale instance; open one."""
        choice, spawn = self.chance.choice, self.simulation.spawn
        for box in self.boxes[-1:]:
            spawn(choice(self.awake), self._deposit, box, next(self._deposits), self.chance.uniform(0.0, 0.2))
            spawn(choice(self.awake), self._close, box, self.chance.uniform(0.0, 0.2))
        self.boxes.append(f"box {len(self.boxes)}")
        spawn(choice(self.awake), self._try, f"open {self.boxes[-1]}", BOXES[self.boxes[-1]].open)

    async def _deposit(self, box: str, number: int, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        if await self._try(f"deposit {number} into {box}", BOXES[box].deposit, number):
            self.deposited[number] = box

    async def _close(self, box: str, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        await self._try(f"close {box}", BOXES[box].close_if_empty)

    def read_on(self, node: str) -> None:
        self.simulation.spawn(node, self._try, "read", self._read, self.chance.choice(KEYS))

    def _new_order(self, style: str) -> Order:
        """A payer that raises gets only plain calls: it would park an order that was enqueued."""
        fates = self.fates if style == "call" else self.fates | {"void": 0.0}
        order = self.orders[len(self.orders) + 1] = bank.random_order(self.chance, len(self.orders) + 1, KEYS, fates)
        return order

    async def _try(self, what: str, method: Callable[..., Any], *arguments: Any) -> bool:
        """Return whether it was acknowledged. After an error it may have counted, or will."""
        try:
            await method(*arguments)
        except zc.ClusterError as error:
            self.simulation.trace.add(here(), f"{what}: {type(error).__name__}")
            return False
        self.simulation.trace.add(here(), f"{what}: done")
        return True

    async def _order(self, style: str, payer: str, order: Order) -> bool:
        method = ACCOUNTS[payer].pay.enqueue if style.startswith("enqueue") else ACCOUNTS[payer].pay
        if style.endswith("once"):
            method = method.once(f"order {order.number}")
        elif style.endswith("later"):
            method = method.after(0.5)
        elif style.startswith("patient"):
            method = method.within(HUNG_S)
        if is_done := await self._try(f"{style} of {payer}, {order}", method, order):
            self.acknowledged.add(order.number)
        return is_done

    async def _enqueue_in_order(self, payer: str, orders: list[Order]) -> None:
        done = [order.number for order in orders if await self._order("enqueue", payer, order)]
        self.enqueued += [(payer, first, second) for first, second in pairwise(done)]

    async def _repeat_orders(self) -> None:
        """Repeat the orders that have an idempotency key, whether they were acknowledged or not."""
        done = await asyncio.gather(*(self._order(*each) for each in self.repeated))
        self.problems += [f"no answer to {each}" for each, ok in zip(self.repeated, done, strict=True) if not ok]

    async def _read(self, key: str) -> Book:
        """A statement never mixes an old balance with newer rows, and shows nothing that is not committed."""
        book = Book(*await ACCOUNTS[key].statement())
        is_committed = list(book.entries) == list(self.store.books[key].entries[: len(book.entries)])
        if not is_committed or book.balance != bank.OPENING_BALANCE + sum(entry.change for entry in book.entries):
            self.problems.append(f"{key}: the statement is {book}, and the store has {self.store.books[key]}")
        return book

    async def _compare_statements(self) -> None:
        for key in KEYS:
            committed = len(self.store.books[key].entries)
            if len((await self._read(key)).entries) < committed:
                self.problems.append(f"{key}: a statement is stale in a healed cluster")

    # --- checks

    def check(self) -> None:
        problems = [*self.store.problems, *self.problems, *bank.wrong(self.store.books, self.orders)]
        problems += self._overtaken()
        for box in self.boxes:
            saved = self.store.deposits(box)
            problems += [f"{box} has a deposit twice: {saved}"] * (len(saved) > len(set(saved)))
        lost = [number for number, box in self.deposited.items() if number not in self.store.deposits(box)]
        problems += [f"the deposit {number} was acknowledged, and is gone" for number in lost]
        assert not problems, "\n".join(problems)

    def _overtaken(self) -> Iterable[str]:
        for payer, first, second in self.enqueued:
            paid = [entry.number for entry in self.store.books[payer].entries if entry.what == "paid"]
            if second in paid and first not in paid[: paid.index(second)]:
                yield f"{payer}: the enqueued order {first} was overtaken by {second}"

    def settle(self) -> None:
        self.simulation.holds(self._under_way, SETTLE_MS_MAX, step_ms=250)

    def _under_way(self) -> list[str]:
        self.check()
        letters = [f"a letter is left: {letter}" for letter in self.store.mail_table.letters()]
        return [*bank.unfinished(self.store.books, self.acknowledged), *letters]


def run_seed(seed: int, *, prints: bool = False) -> BankStore:
    """Run one seed, and return its store. Raises AssertionError if a promise does not hold."""
    store = BankStore(random.Random(f"store {seed}"))
    with simulated(seed, 3, prints=prints, store=store, timing=TIMING) as simulation:
        BankCampaign(simulation, store).run()
    return store


if __name__ == "__main__":
    run_command(run_seed)
