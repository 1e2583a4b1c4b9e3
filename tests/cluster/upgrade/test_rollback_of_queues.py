"""What one release leaves in stored queues, another finds: delays, cancellations, and a durable consumer's keys."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.bus.queue_scripts import DATABASES
from tests.support.bus.scripts import Program, output, scripts
from tests.support.postgres_server import new_database_for_all_releases
from tests.support.releases import CASE_0_7, CASE_0_8, CASE_0_9, NEW, OLD, needs_release

pytestmark = pytest.mark.cluster

LEAVES_MESSAGES = """
with zc.Bus("docs", store=STORE) as bus:
    for name in ("plain", "ordered"):
        bus.consume("t", print, queue=name, ordered=name == "ordered").stop()
    queues = [bus.stored_queue(name) for name in ("plain", "ordered")]
    bus.enqueue_many("t", [0, 0], ids=["cancelled", "purged"])
    assert [(queue.cancel("cancelled"), queue.purge()) for queue in queues] == [(True, 1)] * 2
    bus.enqueue("t", time.time() + 86_400, id="tomorrow", delay_s=86_400)
    bus.enqueue("t", time.time() + 3, id="soon", delay_s=3)
    bus.enqueue("t", 0, id="now")
"""
# The value of a message is the time when it is due.
CONSUMES = """
import json, queue
from zmqcluster.__main__ import main
assert main(["backup", BACKUP, "--store", STORE]) == 0
assert main(["restore", BACKUP, "--replace", "--store", STORE]) == 0
with zc.Bus("docs", store=STORE) as bus:
    try:
        bus.enqueue("t", 0, id="cancelled")
    except zc.KeyReused:
        pass
    else:
        sys.exit("the cancellation is forgotten")
    runs = queue.Queue()
    for name in ("plain", "ordered", "created"):
        def work(message, name=name):
            runs.put([name, message.id, "due" if time.time() >= message.value else "early"])
        bus.consume("t", work, queue=name, ordered=name == "ordered")
    found = [runs.get() for _ in range(8)]
print(json.dumps([*found, *runs.queue]))
"""
COUNTS = """
with zc.Bus("docs", store=STORE) as bus:
    for name in ("plain", "ordered"):
        counts = bus.stored_queue(name).counts()
        print(counts.delayed, sum(counts))
"""
LEAVES_A_BACKLOG = """
with zc.Bus("docs", store=STORE) as bus:
    bus.consume("t", print, queue="plain").stop()
    for number in range(3):
        bus.enqueue("t", number)
"""
DRAINS = """
with zc.Bus("docs", store=STORE) as bus:
    bus.consume("t", lambda message: print(message.value), queue="plain")
    bus.stored_queue("plain").join()
"""
LEDGER = """
class Ledger(zc.GenServer, durable="ledgers"):
    total: int = 0

    @zc.call
    def book(self, payment) -> None:
        self.total += payment.value

    @zc.call
    def read(self) -> int:
        return self.total

ledgers, bus = zc.Workers(Ledger), zc.AsyncBus("bank")

async def main():
    await zc.Supervisor.start_link([ledgers])
    async with bus:
        before = await ledgers["main"].read()
        await bus.consume("payments", ledgers["main"].book, queue="ledger")
        for _ in range(5):
            await bus.enqueue("payments", 1)
        while await ledgers["main"].read() < before + 5:
            await asyncio.sleep(0.01)
    print(before, await ledgers["main"].read())

zc.run(main, name="ledger@127.0.0.1", topologies=[zc.Local()], store=STORE)
"""

StartRelease = Callable[[str, str], Program]


@pytest.fixture(params=DATABASES)
def start(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[StartRelease]:
    store = new_database_for_all_releases() if request.param == "postgres" else str(tmp_path / "docs.db")
    head = f"STORE, BACKUP = {store!r}, {str(tmp_path / 'backup.db')!r}\n"
    with scripts(tmp_path) as start_script:
        yield lambda python, source: start_script(head + source, python=python)


@needs_release
def test_delays_and_cancellations_survive_a_rollback(start: StartRelease) -> None:
    output(start(NEW, LEAVES_MESSAGES))
    runs = json.loads(output(start(OLD, CONSUMES)).splitlines()[-1])
    for queue in ("plain", "ordered"):
        assert sorted(rest for name, *rest in runs if name == queue) == [["now", "due"], ["soon", "due"]]
    created = {message_id: timing for name, message_id, timing in runs if name == "created"}
    assert created == dict.fromkeys(["cancelled", "purged", "soon", "now"], "due")  # a new queue gets what is retained
    assert output(start(NEW, COUNTS)).splitlines() == ["1 1"] * 2  # the next upgrade finds "tomorrow" still delayed


@needs_release
def test_durable_consumer_keeps_its_total_through_a_rollback_and_an_upgrade(start: StartRelease) -> None:
    totals = [output(start(release, LEDGER)) for release in (NEW, OLD, NEW)]
    assert totals == ["0 5", "5 10", "10 15"]


@pytest.mark.parametrize("earlier", [CASE_0_7, CASE_0_8, CASE_0_9])
def test_backlog_and_durable_consumer_of_an_earlier_release_continue(start: StartRelease, earlier: str) -> None:
    output(start(earlier, LEAVES_A_BACKLOG))
    assert output(start(NEW, DRAINS)).split() == ["0", "1", "2"]
    assert [output(start(release, LEDGER)) for release in (earlier, NEW)] == ["0 5", "5 10"]
