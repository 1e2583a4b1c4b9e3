"""Timeouts and restores of stored queues while the last release runs beside ours."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.bus.queue_scripts import DATABASES, await_value, next_line
from tests.support.bus.scripts import scripts
from tests.support.postgres_server import new_database
from tests.support.releases import NEW, OLD, needs_release
from tests.support.stores.either_store import execute
from zmqcluster.__main__ import main as command

pytestmark = [pytest.mark.cluster, needs_release]

TASKS = "SELECT id, state, failed_count FROM zmqcluster_tasks JOIN zmqcluster_messages USING (number) ORDER BY number"
# The server prints each message, and holds the first one until the file "go" exists.
COMMON = """
bus = zc.AsyncBus("bank")

async def work(message):
    print(message.id, message.tries)
    while message.id == "held" and not os.path.exists(f"{FOLDER}/go"):
        await asyncio.sleep(0.01)

class Till(zc.GenServer):
    @zc.call
    async def take(self, message):
        await work(message)

def run(name, handler=None, **options):
    async def main():
        await zc.Supervisor.start_link([bus, zc.ChildSpec("till", Till, name="till")])
        if handler is not None:
            await bus.consume("t", handler, queue="q", **options)
        print("ready")
        await zc.forever()

    zc.run(main, name=f"{name}@127.0.0.1", topologies=[zc.Local()], store=STORE)
"""


@pytest.fixture(params=DATABASES)
def store(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return new_database() if request.param == "postgres" else str(tmp_path / "queues.db")


@pytest.fixture
def start(store: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator:
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("HOME", str(tmp_path))
    head = f"FOLDER, STORE = {str(tmp_path)!r}, {store!r}\n{COMMON}"
    with scripts(tmp_path) as start_script:
        yield lambda python, source: start_script(head + source, python=python)


def enqueue(store: str, *ids: str) -> None:
    with zc.Bus("bank", store=store) as bus:
        bus.enqueue_many("t", [0] * len(ids), ids=ids)


def test_old_consumer_takes_over_from_our_hung_method(start, store: str) -> None:
    ours = start(NEW, "run('new', Till.at('till').take, timeout_s=1, concurrency=2)")
    enqueue(store, "held", "behind")
    assert next_line(ours) == "held 1"
    old = start(OLD, "run('old', lambda message: print(message.id, message.tries))")
    assert {next_line(old), next_line(old)} == {"held 2", "behind 1"}
    await_value(lambda: execute(store, TASKS), [])


def test_our_restore_revokes_the_lease_of_an_old_consumer(start, store: str, tmp_path: Path) -> None:
    old = start(OLD, "run('old', work)")
    enqueue(store, "held")
    assert next_line(old) == "held 1"
    backup = str(tmp_path / "monday.db")
    assert command(["backup", backup, "--store", store]) == 0
    assert command(["restore", backup, "--replace", "--store", store]) == 0
    (tmp_path / "go").touch()
    assert next_line(old) == "held 1"
    await_value(lambda: execute(store, TASKS), [])
