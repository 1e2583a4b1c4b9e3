"""Producers and consumers of the last release share stored queues with ours, as during a rolling upgrade."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.bus.queue_scripts import DATABASES, await_value, next_line
from tests.support.bus.scripts import Program, output, scripts
from tests.support.postgres_server import new_database
from tests.support.releases import NEW, OLD, needs_release

pytestmark = [pytest.mark.cluster, needs_release]

PYTHONS = {"old": OLD, "new": NEW}
MESSAGES_COUNT = 100

# In the queue "shared", no handler returns until both releases have begun one, so neither can be left out.
BOTH_QUEUES = """
def note(queue, message):
    with open(f"{FOLDER}/{queue}", "a") as journal:
        print(message.id, message.tries, file=journal)
    if message.value == 7 and message.tries == 1:
        raise ValueError("once")

def work(message):
    open(f"{FOLDER}/{RELEASE}", "w").close()
    while not (os.path.exists(f"{FOLDER}/old") and os.path.exists(f"{FOLDER}/new")):
        time.sleep(0.01)
    note("shared", message)

bus.consume("t", work, queue="shared", concurrency=3)
bus.consume("t", lambda message: note("ordered", message), queue="ordered", ordered=True)
print("ready")
for number in range(COUNT):
    bus.enqueue("t", number, id=f"{RELEASE}-{number}")
bus.wait()
"""
HOLDS_FIRST_ATTEMPT = """
def work(message):
    print(message.id, message.tries)
    if message.tries == 1:
        threading.Event().wait()

bus.consume("t", work, queue="q")
print("ready")
bus.enqueue("t", 0, id="held")
bus.wait()
"""
OLD_CONSUMER = """
def work(message):
    print(message.id, time.time() >= message.value)
    if message.id == "failing" and not os.path.exists("failed"):
        open("failed", "w").close()
        raise ValueError

bus.consume("t", work, queue="q", retries=0)
print("ready")
bus.wait()
"""
NEW_OPERATIONS = """
queue = bus.stored_queue("q")
bus.enqueue_many("t", [0, 0], ids=["cancelled", "purged"], delay_s=3600)
assert queue.cancel("cancelled") and queue.purge() == 1
bus.enqueue_many("t", [0, 0], ids=["plain", "failing"])
assert queue.join() == (0, 0, 0, 1)
bus.enqueue("t", time.time() + 1, id="delayed", delay_s=1)
assert queue.retry("failing")
assert queue.join() == (0, 0, 0, 0)
"""

StartRelease = Callable[[str, str], Program]


@pytest.fixture(params=DATABASES)
def start(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[StartRelease]:
    store = new_database() if request.param == "postgres" else str(tmp_path / "queues.db")
    head = f"FOLDER, COUNT = {str(tmp_path)!r}, {MESSAGES_COUNT}\nbus = zc.Bus('docs', store={store!r})\n"
    with scripts(tmp_path) as start_script:
        yield lambda release, source: start_script(f"{head}RELEASE = {release!r}\n{source}", python=PYTHONS[release])


def attempts_in(journal: Path) -> list[str]:
    return journal.read_text().splitlines() if journal.exists() else []


def attempts_of(release: str) -> list[str]:
    attempts = [f"{release}-{number} 1" for number in range(MESSAGES_COUNT)]
    return [*attempts[:8], f"{release}-7 2", *attempts[8:]]


@pytest.mark.always
def test_each_message_of_both_releases_runs_once_and_in_order(start: StartRelease, tmp_path: Path) -> None:
    for release in PYTHONS:
        start(release, BOTH_QUEUES)
    expected = sorted(attempts_of("old") + attempts_of("new"))
    for queue in ("shared", "ordered"):
        await_value(lambda queue=queue: sorted(attempts_in(tmp_path / queue)), expected)
    for release in PYTHONS:
        assert [each for each in attempts_in(tmp_path / "ordered") if each.startswith(release)] == attempts_of(release)


@pytest.mark.parametrize(("victim", "successor"), [("old", "new"), ("new", "old")])
def test_other_release_takes_over_after_a_kill(start: StartRelease, victim: str, successor: str) -> None:
    killed = start(victim, HOLDS_FIRST_ATTEMPT)
    assert next_line(killed) == "held 1"
    survivor = start(successor, HOLDS_FIRST_ATTEMPT)
    killed.kill()
    assert next_line(survivor) == "held 2"


def test_old_consumer_respects_delays_cancellations_and_retries(start: StartRelease) -> None:
    consumer = start("old", OLD_CONSUMER)
    output(start("new", NEW_OPERATIONS))
    consumer.kill()
    assert sorted(consumer.stdout.read().splitlines()) == ["delayed True", "failing True", "failing True", "plain True"]
