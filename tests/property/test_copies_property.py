"""Copies of saved states: no acknowledged change is lost with one node, and after a partition all nodes agree."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.protocols.core_network import CoreNetwork
from zmqcluster.core import decode, encode
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Respond
from zmqcluster.stores.copies.protocol import replicated_copies
from zmqcluster.stores.copies.protocol import rows as copy_rows
from zmqcluster.stores.copies.protocol.replicated_copies import ReplicatedCopies
from zmqcluster.stores.copies.protocol.revisions import term_of
from zmqcluster.stores.copies.protocol.rows import REVISION, STATE, Key, Row

NODES = ("a@h", "b@h", "c@h", "d@h")
KEYS: list[Key] = [("donors", f"d{number}") for number in range(8)]
SPLIT_STEPS = ("write_any", "write_any", "write_any", "start_writer", "start_writer", "cut", "heal", "wait")
SETTLED_MS = 1_500  # after a loss, until each row has two copies again
JOIN_MS = 100  # until a node that starts is connected
STEPS = ("write", "write", "write", "write", "write", "move", "wait", "crash", "stop", "start")


def new_core(me: Pid) -> ReplicatedCopies:
    return ReplicatedCopies(me.node, me.incarnation)


class Worker:
    """A server that counts, on one node. It saves each number."""

    def __init__(self, key: Key, node: str, number: int) -> None:
        self.key = key
        self.node = node
        self.writer = f"writer {number}"
        self.loaded = 0
        self.total = -1  # until it has loaded
        self.is_busy = True


class Model:
    """Nodes that hold copies, and at most one worker for each key."""

    def __init__(self, seed: int) -> None:
        self.network: CoreNetwork[ReplicatedCopies] = CoreNetwork(NODES, new_core, seed)
        self.network.on_effect = self.on_effect
        self.random = self.network.random
        self.workers: dict[Key, Worker] = {}
        self.acknowledged = dict.fromkeys(KEYS, 0)
        self.tried = dict.fromkeys(KEYS, 0)
        self.leaving: set[str] = set()
        self.lost_ms = 0
        self.worker_count = 0
        for node in NODES[:2]:
            self.network.start(node)
        self.network.run(JOIN_MS)

    def on_effect(self, node: str, effect: Effect) -> None:
        assert isinstance(effect, Respond)
        effect.ref(effect.value)

    def ask(self, node: str, request: str, *arguments: Any) -> None:
        client = self.network.cores[node].client
        self.network.perform(node, getattr(client, request)(*arguments, self.network.now_ms))

    def running(self) -> list[str]:
        return sorted(self.network.cores.keys() - self.leaving)

    # --- steps

    def write(self) -> None:
        worker = self.workers.get(key := self.random.choice(KEYS))
        if worker is None:
            self.start_worker(key)
        elif not worker.is_busy:
            worker.is_busy = True
            worker.total = self.tried[key] = worker.total + 1
            change = (key, worker.writer, worker.loaded, 1, str(worker.total).encode(), None)
            self.ask(worker.node, "save", lambda accepted: self.on_saved(worker, accepted), [change])

    def start_worker(self, key: Key) -> None:
        self.worker_count += 1
        worker = self.workers[key] = Worker(key, self.random.choice(self.running()), self.worker_count)
        self.ask(worker.node, "load", lambda found: self.on_loaded(worker, found), [key])

    def on_loaded(self, worker: Worker, found: list[Row]) -> None:
        worker.loaded = found[0][REVISION]
        worker.total = total_of(found[0])
        worker.is_busy = False
        assert self.acknowledged[worker.key] <= worker.total <= self.tried[worker.key]

    def on_saved(self, worker: Worker, accepted: list[bool]) -> None:
        assert accepted == [True]  # there is no other copy of the worker
        self.acknowledged[worker.key] = worker.total
        worker.is_busy = False

    def move(self) -> None:
        worker = self.workers.get(self.random.choice(KEYS))
        if worker is not None and not worker.is_busy:
            del self.workers[worker.key]

    def wait(self) -> None:
        self.network.run(self.random.choice((1, 5, 30, 200)))

    def crash(self) -> None:
        if len(self.running()) > 1 and self.network.now_ms - self.lost_ms >= SETTLED_MS:
            node = self.random.choice(self.running())
            self.network.crash(node)
            self.lose_workers(node)
            self.lost_ms = self.network.now_ms

    def lose_workers(self, node: str) -> None:
        self.workers = {key: worker for key, worker in self.workers.items() if worker.node != node}

    def stop(self) -> None:
        """Stop a node in order: its workers end, then it hands its copies over."""
        node = self.random.choice(self.running())
        if len(self.running()) == 1 or any(each.node == node and each.is_busy for each in self.workers.values()):
            return
        self.lose_workers(node)
        self.leaving.add(node)
        self.network.perform(node, self.network.cores[node].leave(self.network.now_ms))
        self.network.at(1, lambda: self.end_if_left(node))

    def end_if_left(self, node: str) -> None:
        core = self.network.cores[node]
        if not core.has_left:
            self.network.at(1, lambda: self.end_if_left(node))
            return
        self.network.perform(node, core.end())
        self.network.at(30, lambda: self.network.crash(node, has_left=True))
        self.network.at(30, lambda: self.leaving.discard(node))

    def start(self) -> None:
        stopped = sorted(set(NODES) - self.network.cores.keys())
        if stopped:
            if len(self.running()) == 1:
                self.lost_ms = self.network.now_ms  # what a node has while it is alone has no second copy yet
            self.network.start(self.random.choice(stopped))
            self.network.run(JOIN_MS)

    def check_totals(self, found: list[Row]) -> None:
        totals = dict(zip(KEYS, map(total_of, found), strict=True))
        assert all(self.acknowledged[key] <= totals[key] <= self.tried[key] for key in KEYS)

    def run(self, steps: list[str]) -> None:
        for step in steps:
            getattr(self, step)()
            self.network.run(self.random.choice((0, 0, 1, 10)))
        self.network.run(2 * SETTLED_MS)
        assert [worker.key for worker in self.workers.values() if worker.is_busy] == []


def total_of(row: Row) -> int:
    return int(row[STATE] or b"0")


@pytest.fixture(autouse=True)
def short_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each message have few rows, so that a few keys need several."""
    monkeypatch.setattr(replicated_copies, "SLICE_ROWS", 5)
    monkeypatch.setattr(copy_rows, "STATE_BYTES_MAX", 3)


@given(st.integers(0, 2**32), st.lists(st.sampled_from(STEPS), min_size=20, max_size=150))
@settings(max_examples=50)
def test_what_was_acknowledged_survives_the_loss_of_a_node_stops_and_joins(seed: int, steps: list[str]) -> None:
    model = Model(seed)
    model.run(steps)
    for node in model.running():
        model.ask(node, "load", lambda found: model.check_totals(found), KEYS)
    model.network.run(SETTLED_MS)
    assert_copies(model.network)


def assert_copies(network: CoreNetwork[ReplicatedCopies]) -> None:
    """Each row is on two nodes, and both have the same."""
    held = [row for core in network.cores.values() for row in core.table.rows.values()]
    assert {held.count(row) for row in held} <= {min(2, len(network.cores))}
    assert len({row[:2] for row in held}) == len(set(held))


class Writer:
    """A copy of a server. Its state is the list of the changes that it knows of, each with its time."""

    def __init__(self, key: Key, node: str, number: int) -> None:
        self.key = key
        self.node = node
        self.number = number
        self.loaded = 0
        self.changes: list[int] = []
        self.is_busy = True


class SplitModel:
    """Nodes that are cut off from each other, and any number of copies of each server. No node is lost."""

    def __init__(self, seed: int) -> None:
        self.network: CoreNetwork[ReplicatedCopies] = CoreNetwork(NODES, new_core, seed)
        self.network.on_effect = lambda _, effect: effect.ref(effect.value)  # type: ignore[union-attr]
        self.random = self.network.random
        self.writers: list[Writer] = []
        self.first: dict[Key, int] = {}  # change, before any cut
        self.acknowledged: dict[Key, int] = {}  # the last change of those that know the first one
        self.histories: dict[int, list[int]] = {}  # by their last change
        for node in NODES:
            self.network.start(node)
        self.network.run(JOIN_MS)
        for key in KEYS:
            self.start_writer(key)
            self.network.run(JOIN_MS)
            self.write(self.writers[-1])
        self.network.run(JOIN_MS)

    def ask(self, node: str, request: str, *arguments: Any) -> None:
        client = self.network.cores[node].client
        self.network.perform(node, getattr(client, request)(*arguments, self.network.now_ms))

    def start_writer(self, key: Key | None = None) -> None:
        writer = Writer(key or self.random.choice(KEYS), self.random.choice(NODES), len(self.writers))
        self.writers.append(writer)
        self.ask(writer.node, "load", lambda found: self.on_loaded(writer, found), [writer.key])

    def on_loaded(self, writer: Writer, found: list[Any] | Exception) -> None:
        if isinstance(found, Exception) or isinstance(found[0], Exception):
            return  # this copy does not start
        writer.loaded, writer.changes = found[0][REVISION], changes_of(found[0])
        writer.is_busy = False

    def write_any(self) -> None:
        idle = [writer for writer in self.writers if not writer.is_busy]
        if idle:
            self.write(self.random.choice(idle))

    def write(self, writer: Writer) -> None:
        writer.is_busy = True
        self.network.run(1)  # so that no two changes have one time
        writer.changes = self.histories[self.network.now_ms] = [*writer.changes, self.network.now_ms]
        change = (writer.key, f"writer {writer.number}", writer.loaded, 1, encode(writer.changes), None)
        self.ask(writer.node, "save", lambda accepted: self.on_saved(writer, accepted), [change])

    def on_saved(self, writer: Writer, accepted: list[bool] | Exception) -> None:
        if accepted == [True]:  # else another copy was later, or this one has no quorum: it ends
            writer.is_busy = False
            if self.first.setdefault(writer.key, writer.changes[0]) == writer.changes[0]:
                self.acknowledged[writer.key] = max(self.acknowledged.get(writer.key, 0), writer.changes[-1])

    def cut(self) -> None:
        some = self.random.sample(NODES, self.random.randint(1, len(NODES) - 1))
        self.network.cut(some, [node for node in NODES if node not in some])

    def heal(self) -> None:
        self.network.heal()

    def wait(self) -> None:
        self.network.run(self.random.choice((1, 30, 200, 1_000)))


def changes_of(row: Row) -> list[int]:
    return [] if row[STATE] is None else decode(row[STATE])  # type: ignore[return-value]


@given(st.integers(0, 2**32), st.lists(st.sampled_from(SPLIT_STEPS), min_size=20, max_size=100))
@settings(max_examples=30)
def test_after_a_heal_all_nodes_read_the_history_of_the_later_term_or_writer(seed: int, steps: list[str]) -> None:
    model = SplitModel(seed)
    for step in steps:
        getattr(model, step)()
        model.network.run(model.random.choice((0, 1, 10)))
    model.heal()
    model.network.run(2 * SETTLED_MS)
    assert_copies(model.network)
    answers: list[list[Row]] = []
    for node in NODES:
        model.ask(node, "load", answers.append, KEYS)
    model.network.run(SETTLED_MS)
    assert len(answers) == len(NODES) and all(answer == answers[0] for answer in answers)
    for key, row in zip(KEYS, answers[0], strict=True):
        changes = changes_of(row)
        assert changes[0] == model.first[key] and changes == model.histories[changes[-1]]
        assert changes[-1] >= model.acknowledged[key] or term_of(row[REVISION]) > 0
