"""The upgrade from the last release and its rollback, on OS processes and under load, and the stores of earlier ones.

tests/support/releases.py finds the releases. Without them, only the switch to shards and one refusal are tested.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from signal import SIGTERM, Signals
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import pytest

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.node_process import ROOT, free_name
from tests.support.postgres_server import new_database_for_all_releases
from tests.support.releases import (
    CASE_0_8,
    CASE_0_9,
    NEW,
    OLD,
    PYTHON_0_1,
    PYTHON_0_2,
    PYTHON_0_3,
    PYTHON_0_4,
    PYTHON_0_5,
    PYTHON_0_6,
    PYTHON_0_7,
    PYTHON_0_8,
    PYTHON_0_9,
    needs_0_1,
    needs_0_2,
    needs_0_3,
    needs_0_4,
    needs_0_5,
    needs_0_6,
    needs_0_7,
    needs_0_8,
    needs_0_9,
    needs_release,
)
from tests.support.running import run_real
from tests.support.upgrade import upgrade_node
from zmqcluster.durable.server.store_upgrade import StoreUpgrade
from zmqcluster.durable.state.state_format import decode_entries
from zmqcluster.durable.workers.directory import directory_of
from zmqcluster.network.protocol.session.handshake import TOO_OLD
from zmqcluster.network.transport.node_entry import list_entries
from zmqcluster.runtime.lifecycle.first_process import first_pid
from zmqcluster.stores.migrations import MIGRATIONS
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.store import Key

pytestmark = pytest.mark.cluster

SERVE = "from tests.support.upgrade.{} import main; main()"
KIND, KEYS, WITHIN_S = "test upgrade accounts", "abcdef", 90.0
MIGRATED = (Stage.UPGRADED, len(MIGRATIONS))


class Site:
    """Two nodes that host the accounts, and a client in this process."""

    def __init__(self, store: str, folder: Path) -> None:
        self.store, self.folder, self.program = store, folder, "upgrade_node"
        (folder / "tests").symlink_to(ROOT / "tests")  # in ROOT, an earlier release would import this one
        self.names, self.web = [free_name("shop0"), free_name("shop1")], free_name("web")
        self.client = zc.Workers(upgrade_node.Account, supervisor=zc.ClusterSupervisor(KIND, hosts=False))
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.replies: dict[tuple[str, str], int] = {}

    def run(self, main) -> None:
        with patch.object(StoreUpgrade, "begin"):  # only the nodes migrate the store, as beside a ``zc.client``
            run_real(main, name=self.web, cookie=COOKIE, topologies=[zc.Static(self.names)], store=self.store)

    def open_with(self, python: str) -> subprocess.CompletedProcess[str]:
        """Run a command of that release, which creates the store if it is an earlier one."""
        if self.store.endswith(".db") and not Path(self.store).exists():
            Path(self.store).touch()
        command = [python, "-m", "zmqcluster", "states", KIND, "--store", self.store]
        return subprocess.run(command, cwd=self.folder, check=False, capture_output=True, text=True)

    def fill_with(self, python: str, count: int) -> None:
        """Have a program of that release call the account "busy" so often, and end while letters are pending."""
        command = [python, "-c", "from tests.support.upgrade.upgrade_node import fill; fill()", self.store, str(count)]
        subprocess.run(command, cwd=self.folder, check=True, timeout=WITHIN_S)
        self.replies.update({("busy", str(number)): number + 1 for number in range(count)})

    @asynccontextmanager
    async def reading(self) -> AsyncIterator[Any]:
        store = open_store(self.store)
        store.only_reads = True
        try:
            yield store
        finally:
            await store.close()

    async def schema(self) -> tuple[Stage, int]:
        async with self.reading() as store:
            return await store.stage(), (await store.schema()).applied_count

    async def wait_for_migration(self) -> None:
        async with asyncio.timeout(WITHIN_S):
            while await self.schema() != MIGRATED:
                await asyncio.sleep(0.1)

    def spawn(self, name: str, python: str, peers: list[str], shards: int = 0, **options: Any) -> subprocess.Popen[Any]:
        command = [python, "-c", SERVE.format(self.program), self.store, COOKIE, name, *peers]
        environment = {**os.environ, "ACCOUNT_SHARDS": str(shards)}
        self.processes[name] = subprocess.Popen(command, cwd=self.folder, env=environment, **options)
        return self.processes[name]

    async def spawn_old(self, python: str) -> subprocess.Popen[Any]:
        """Start the first node with a release that is too old."""
        process = self.spawn(self.names[0], python, [])
        await until(lambda: any(entry.is_alive for entry in list_entries()))
        return process

    async def check_refusal(self) -> None:
        """The second node, of this release, ends with an error that names the first, and the way out."""
        process = self.spawn(self.names[1], NEW, self.names, stderr=subprocess.PIPE, text=True)
        _, errors = await asyncio.to_thread(process.communicate, timeout=WITHIN_S)
        assert process.returncode != 0 and f"{self.names[0]} {TOO_OLD}" in errors.splitlines()[-1], errors

    async def stop(self, name: str, signal: Signals = SIGTERM) -> None:
        if name in self.processes:
            self.processes[name].send_signal(signal)
            await asyncio.to_thread(self.processes[name].wait, WITHIN_S)
            await until(lambda: name not in self.client.supervisor.members())

    async def restart(self, name: str, python: str, shards: int = 0) -> None:
        await self.stop(name)
        self.spawn(name, python, [self.web, *self.names], shards)
        await until(lambda: name in self.client.supervisor.members())

    async def command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [NEW, "-m", "zmqcluster", *arguments, "--store", self.store]
        return await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=WITHIN_S)

    async def add(self, key: str, once_key: str) -> None:
        """Call as a web client does, until there is a reply. It must be the same as the first."""
        async with asyncio.timeout(WITHIN_S):
            while True:
                try:
                    reply = await self.client[key].add.within(WITHIN_S).once(once_key)()
                    break
                except (zc.ServerExited, zc.NoConnectionError, zc.NoProcessError):
                    await asyncio.sleep(0.02)
        assert self.replies.setdefault((key, once_key), reply) == reply

    async def load(self, key: str, is_over: asyncio.Event) -> None:
        for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
            await self.add(key, str(number))
            await self.add(key, str(max(0, number - 20)))
            await asyncio.sleep(0.05)

    async def restart_under_load(self, name: str, python: str, shards: int = 0) -> None:
        await self.restart(name, python, shards)
        await self.wait_for_replies()

    async def wait_for_layout(self, shards: int) -> None:
        await until(lambda: directory_of(KIND).in_use == (shards, ()))
        await self.wait_for_replies()

    async def check_accounts(self) -> None:
        """Each call has taken effect once, repeats its reply, and has sent one letter to the fund."""
        await asyncio.gather(*(self.add(*each) for each in list(self.replies)))
        for key in {key for key, _ in self.replies}:
            numbers = [*range(1, await self.client[key].read() + 1)]
            assert sorted(reply for (each, _), reply in self.replies.items() if each == key) == numbers
            assert await self.client[key].read_history() == numbers
        async with self.reading() as store, asyncio.timeout(WITHIN_S):
            while [letter async for letter in store.letters(KIND)]:
                await asyncio.sleep(0.1)
        assert await self.client["fund"].read.within(WITHIN_S)() == len(self.replies)

    async def wait_for_replies(self) -> None:
        count = len(self.replies)
        await until(lambda: len(self.replies) > count + 5 * len(KEYS))


def sharded_client(shards: int) -> zc.Workers[upgrade_node.Account]:
    return zc.Workers(upgrade_node.Account, shards=shards, supervisor=zc.ClusterSupervisor(KIND, hosts=False))


async def until(is_true) -> None:
    async with asyncio.timeout(WITHIN_S):
        while not is_true():
            await asyncio.sleep(0.02)


@pytest.fixture
def site(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    store = new_database_for_all_releases() if request.param == "postgres" else str(tmp_path / "state.db")
    made = Site(store, tmp_path)
    with TemporaryDirectory(dir="/tmp") as run_dir:  # a short path, as sockets need
        monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", run_dir)
        yield made
        for process in made.processes.values():
            process.kill()
            process.communicate()


def test_calls_in_a_web_process_name_the_node_that_is_too_old(monkeypatch) -> None:
    has_entered, errors = asyncio.Event(), []

    async def find_old_nodes(node) -> list[str]:
        await has_entered.wait()
        return ["old@host"]

    class Refused(zc.GenServer, durable="refused beside an old node"):
        total: int = 0

        @zc.call
        def read(self) -> None: ...

    workers = zc.Workers(Refused)

    class Tree(zc.Supervisor):
        children = (workers,)

    async def main() -> None:
        async with zc.running(Tree, name=free_name("web"), cookie=COOKIE, store="copies"):
            has_entered.set()
            await until(lambda: not zc.node().scheduler.is_alive(first_pid()))
            with pytest.raises(zc.UsageError, match=r"old@host runs a release before 0\.10\.0") as raised:
                await workers["a"].read()
            errors.append(raised.value)

    monkeypatch.setattr("zmqcluster.durable.server.store_upgrade.find_old_nodes", find_old_nodes)
    with pytest.raises(zc.ConfigError, match=r"old@host runs a release before 0\.10\.0"):
        asyncio.run(main())
    assert errors  # the ConfigError would hide a failure in the block


@pytest.mark.parametrize("python", [CASE_0_8, CASE_0_9])  # earlier releases cannot read the handshake
@pytest.mark.parametrize("site", ["sqlite"], indirect=True)
def test_a_rolling_upgrade_that_skips_a_release_stops_before_it_loses_the_copies(site: Site, python: str) -> None:
    site.store = "copies"

    async def main() -> None:
        await site.spawn_old(python)
        await site.check_refusal()

    asyncio.run(main())


@needs_0_2
@pytest.mark.timeout(600)
@pytest.mark.parametrize("stage", [Stage.NEW, pytest.param(Stage.SHARED, marks=needs_0_1), Stage.UPGRADED])
@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
def test_a_store_of_0_2_opens_with_its_replies_logs_and_letters(site: Site, stage: Stage) -> None:
    """0.2.0 creates a NEW store, and takes it to format 2 if it has many replies. 0.1.0 has created a SHARED one."""
    site.open_with(PYTHON_0_1 if stage is Stage.SHARED else PYTHON_0_2)
    count = 5 if stage is Stage.NEW else 100
    site.fill_with(PYTHON_0_2, count)
    assert asyncio.run(site.schema()) == (stage, 2)

    async def main() -> None:
        await zc.Supervisor.start_link([site.client])
        await site.restart(site.names[0], NEW)
        await site.wait_for_migration()
        await site.add("busy", "upgraded")
        await site.check_accounts()
        async with site.reading() as store:
            (saved,) = await store.load([Key(KIND, "busy")])
            assert "zc.replies" not in decode_entries(saved.state)

    site.run(main)


@needs_release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
def test_an_upgrade_and_a_rollback_lose_and_double_nothing(site: Site) -> None:
    """The last release also opens the backup that this one has taken before the upgrade."""
    client, backup = site.client, str(site.folder / "before.db")
    site.open_with(OLD)

    async def main() -> None:
        await zc.Supervisor.start_link([client])
        await asyncio.gather(*(site.restart(name, OLD) for name in site.names))
        await site.add("early", "before the backup")
        done = await site.command("backup", backup)
        assert done.returncode == 0, done.stderr
        await site.add("early", "after the backup")
        await asyncio.gather(*(site.add("busy", str(number)) for number in range(100)))  # replies in rows
        is_over = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            for key in KEYS:
                group.create_task(site.load(key, is_over))
            for python in (NEW, OLD):
                for name in site.names:
                    await site.restart_under_load(name, python)
            is_over.set()
        await site.check_accounts()
        for name in site.names:
            await site.stop(name)

    async def check_restored() -> None:
        await zc.Supervisor.start_link([client])
        await site.restart(site.names[0], OLD)
        assert await client["early"].read.within(WITHIN_S)() == 1
        await site.add("early", "before the backup")
        await site.add("early", "after the backup")
        assert await site.schema() == MIGRATED

    site.run(main)
    site.store = str(site.folder / "restored.db") if site.store.endswith(".db") else new_database_for_all_releases()
    restored = asyncio.run(site.command("restore", backup))
    assert restored.returncode == 0, restored.stderr
    site.run(check_restored)


@pytest.mark.parametrize("site", ["sqlite"], indirect=True)
def test_a_rolling_deploy_of_shards_fails_no_call_and_keeps_the_order(site: Site) -> None:
    client = sharded_client(16)

    async def load(key: str, is_over: asyncio.Event) -> None:
        number = 0
        while not is_over.is_set():
            number += 1
            client[key].count(number)
            site.replies[key, str(number)] = await client[key].add.within(WITHIN_S)()
            assert site.replies[key, str(number)] == number == await client[key].read_counted.within(WITHIN_S)()
            await asyncio.sleep(0.01)

    async def main() -> None:
        before = await zc.Supervisor.start_link([site.client])
        await asyncio.gather(*(site.restart(name, NEW) for name in site.names))
        await zc.stop(before)
        await zc.Supervisor.start_link([client])
        await until(lambda: directory_of(KIND).in_use == (0, ()))
        is_over = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            for key in KEYS:
                group.create_task(load(key, is_over))
            for name in site.names:
                await site.restart_under_load(name, NEW, 16)
            await site.wait_for_layout(16)
            is_over.set()
        assert all(child.startswith("zmqcluster.shard:") for child, _, _ in client.supervisor.which_children())

    site.run(main)


@needs_release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("site", ["sqlite"], indirect=True)
def test_shards_stay_through_an_upgrade_and_a_rollback(site: Site) -> None:
    client = site.client = sharded_client(16)

    async def main() -> None:
        await zc.Supervisor.start_link([client])
        await asyncio.gather(*(site.restart(name, OLD, 16) for name in site.names))
        is_over = asyncio.Event()
        load = asyncio.gather(*(site.load(key, is_over) for key in KEYS))
        for python in (NEW, OLD):
            for name in site.names:
                await site.restart_under_load(name, python, 16)
            await site.wait_for_layout(16)
        is_over.set()
        await load
        assert all(child.startswith("zmqcluster.shard:") for child, _, _ in client.supervisor.which_children())
        for key in KEYS:
            total = await client[key].read()
            assert sorted(reply for (each, _), reply in site.replies.items() if each == key) == [*range(1, total + 1)]

    site.run(main)


@pytest.mark.parametrize(
    ("writer", "forgetter"),
    [
        pytest.param(NEW, OLD, id="rollback", marks=needs_release),
        pytest.param(OLD, NEW, id="upgrade", marks=needs_release),
        pytest.param(PYTHON_0_5, NEW, id="0.5.0", marks=needs_0_5),
        pytest.param(PYTHON_0_6, NEW, id="0.6.0", marks=needs_0_6),
        pytest.param(PYTHON_0_7, NEW, id="0.7.0", marks=needs_0_7),
        pytest.param(PYTHON_0_8, NEW, id="0.8.0", marks=needs_0_8),
        pytest.param(PYTHON_0_9, NEW, id="0.9.0", marks=needs_0_9),
        pytest.param(PYTHON_0_4, NEW, id="0.4.0", marks=needs_0_4),
        pytest.param(PYTHON_0_3, NEW, id="0.3.0", marks=needs_0_3),
    ],
)
@pytest.mark.parametrize("site", ["sqlite"], indirect=True)
def test_each_release_keeps_the_deadline_that_the_other_has_saved(site: Site, writer: str, forgetter: str) -> None:
    for python, step, states_count in ((writer, "add", 1), (forgetter, "until forgotten", 0)):
        command = [python, "-c", "from tests.support.upgrade.expiring_node import run; run()", site.store, step]
        assert int(subprocess.check_output(command, cwd=site.folder, timeout=WITHIN_S)) == states_count
