"""A rolling upgrade and its rollback, with waiting, running and failed messages in stored queues.

Two nodes consume payments and book them in a durable worker, while a producer enqueues. Each is replaced in turn: one
node is stopped gracefully and the other is killed, both while they are running a message.
"""

from __future__ import annotations

import signal
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.bus.queue_scripts import DATABASES, await_value, query
from tests.support.bus.scripts import Program, Start, output, scripts
from tests.support.postgres_server import new_database
from tests.support.releases import NEW, OLD, needs_release

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300), needs_release]

PYTHONS = {"old": OLD, "new": NEW}
WITHIN_S = 60

# Each program uses only what 0.8 has. A payment is 1 cent, so the ledger's total is the number of payments.
NODE = """
class Ledger(zc.GenServer, durable="ledgers"):
    total: int = 0

    @zc.call
    def book(self, cents: int) -> int:
        self.total += cents
        return self.total

class Label(zc.GenServer):
    def init(self, release):
        note("labels", release, os.getpid())

ledgers, servers, bus = zc.Workers(Ledger), zc.ClusterSupervisor("servers"), zc.AsyncBus("bank")

async def pay(message):
    if message.id.startswith("bad") and not exists("repaired"):
        raise ValueError("the bank is closed")
    note("attempts", message.id, os.getpid())
    while True:
        try:
            await ledgers["main"].book.once(message.id)(message.value)
            break
        except zc.ClusterError:  # the worker is moving
            await asyncio.sleep(0.05)
    while exists(f"busy-{os.getpid()}"):
        await asyncio.sleep(0.01)
    if exists(f"hold-{os.getpid()}"):
        note("held", message.id, os.getpid())
        while exists(f"hold-{os.getpid()}"):
            await asyncio.sleep(0.01)

async def total():
    return await ledgers["main"].book(0)

async def main():
    await zc.Supervisor.start_link([ledgers, servers, zc.Singleton(servers, "label", Label, RELEASE)])
    async with bus:
        await bus.serve("total", total)
        await bus.consume("payments", pay, queue="ledger", concurrency=3, retries=1)
        print("ready")
        await bus.wait()

zc.run(main, name=f"{NAME}@127.0.0.1", topologies=[zc.Local()], store=STORE)
"""
PRODUCER = """
stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
with zc.Bus("bank", store=STORE) as bus:
    note("enqueued", bus.enqueue("payments", 1, id=f"bad-{os.getpid()}"))
    print("ready")
    while not stopping.is_set():
        note("enqueued", bus.enqueue("payments", 1))
        time.sleep(0.04)
"""
CREATES_QUEUES = """
with zc.Bus("bank", store=STORE) as bus:
    bus.consume("payments", print, queue="audit", ordered=True).stop()
    bus.consume("payments", print, queue="ledger").stop()
"""
AUDITOR = """
bus = zc.Bus("bank", store=STORE)
bus.consume("payments", lambda message: note("audited", message.id), queue="audit", ordered=True)
open(f"{FOLDER}/repaired", "w").close()
print("ready")
from zmqcluster.__main__ import main
assert main(["queues", "--store", STORE, "--queue", "ledger", "--retry", "all"]) == 0
while not exists("drained"):
    time.sleep(0.05)
print(bus.request("total"))
"""
HEAD = """
signal.alarm(280)
def exists(name):
    return os.path.exists(f"{FOLDER}/{name}")
def note(journal, *words):
    with open(f"{FOLDER}/{journal}", "a") as file:
        file.write(" ".join(map(str, words)) + "\\n")
"""


class Bank:
    def __init__(self, start_script: Start, folder: Path, store: str) -> None:
        self.folder, self.store = folder, store
        self.programs: dict[str, Program] = {}
        self.killed_pids: set[str] = set()
        self._start_script = start_script

    def start(self, name: str, release: str, source: str) -> Program:
        settings = (str(self.folder), self.store, name, release)
        head = f"FOLDER, STORE, NAME, RELEASE = {settings!r}\n{HEAD}"
        self.programs[name] = self._start_script(head + source, python=PYTHONS[release])
        return self.programs[name]

    def journal(self, name: str) -> list[list[str]]:
        path = self.folder / name
        return [line.split() for line in path.read_text().splitlines()] if path.exists() else []

    def ids_in(self, journal: str) -> list[str]:
        return [message_id for message_id, *_ in self.journal(journal)]

    def tasks(self, queue: str) -> Counter[str]:
        """Count the unfinished messages of a queue by their state."""
        tables = "zmqcluster_tasks t JOIN zmqcluster_queues q ON q.id = t.queue"
        return Counter(state for (state,) in query(self.store, f"SELECT state FROM {tables} WHERE q.name = '{queue}'"))

    def await_entry(self, journal: str, program: Program) -> None:
        await_value(lambda: any(pid == str(program.pid) for _, pid in self.journal(journal)), True, WITHIN_S)

    def await_work(self, journal: str, name: str) -> None:
        """Keep the other node busy meanwhile, because one consumer that keeps up may get every message."""
        other = self.programs["b" if name == "a" else "a"]
        busy = self.folder / f"busy-{other.pid}"
        busy.touch()
        self.await_entry(journal, self.programs[name])
        busy.unlink()

    def stop(self, name: str) -> None:
        self.programs[name].terminate()
        output(self.programs[name])

    def replace_node(self, name: str, release: str, stop_signal: signal.Signals) -> None:
        node = self.programs[name]
        hold = self.folder / f"hold-{node.pid}"
        hold.touch()
        self.await_work("held", name)
        node.send_signal(stop_signal)
        if stop_signal == signal.SIGKILL:
            self.killed_pids.add(str(node.pid))
        else:
            hold.unlink()
        logged = node.communicate()[1]
        assert node.returncode == (-stop_signal if stop_signal == signal.SIGKILL else 0), logged
        self.start(name, release, NODE)
        self.await_work("attempts", name)

    def deploy(self, release: str) -> None:
        self.replace_node("a", release, signal.SIGTERM)
        self.stop("producer")
        self.start("producer", release, PRODUCER)
        self.replace_node("b", release, signal.SIGKILL)


@pytest.fixture(params=DATABASES)
def bank(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Bank]:
    store = new_database() if request.param == "postgres" else str(tmp_path / "bank.db")
    with scripts(tmp_path) as start_script:
        yield Bank(start_script, tmp_path, store)


def test_upgrade_and_rollback_book_each_payment_once(bank: Bank) -> None:
    output(bank.start("setup", "old", CREATES_QUEUES))
    for name, source in (("a", NODE), ("b", NODE), ("producer", PRODUCER)):
        bank.start(name, "old", source)
    await_value(lambda: bank.tasks("ledger")["failed"], 1, WITHIN_S)

    bank.deploy("new")
    await_value(lambda: bank.ids_in("labels")[-1], "new", WITHIN_S)
    bank.deploy("old")
    await_value(lambda: bank.ids_in("labels")[-1], "old", WITHIN_S)
    bank.stop("producer")
    await_value(lambda: bank.tasks("ledger"), {"failed": 3}, WITHIN_S)  # one of each producer
    enqueued = bank.ids_in("enqueued")
    assert bank.tasks("audit") == {"waiting": len(enqueued)}

    auditor = bank.start("auditor", "old", AUDITOR)
    await_value(lambda: bank.tasks("ledger") + bank.tasks("audit"), {}, WITHIN_S)
    (bank.folder / "drained").touch()
    assert int(output(auditor).split()[-1]) == len(enqueued)
    assert bank.ids_in("audited") == enqueued

    pids_by_id = defaultdict(list)
    for message_id, pid in bank.journal("attempts"):
        pids_by_id[message_id].append(pid)
    assert pids_by_id.keys() == set(enqueued)
    assert {pid for pids in pids_by_id.values() for pid in pids[:-1]} == bank.killed_pids  # only a kill repeats work
