"""The upgrade from 0.1.0 and its rollbacks as CHANGELOG.md describes them, on OS processes and under load.

``make test-upgrade`` builds 0.1.0, and sets RELEASED_PYTHON to its interpreter. Without that, only the command
``upgrade`` and the switch to shards are tested.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support import upgrade_node
from tests.support.cookie import COOKIE
from tests.support.node_process import ROOT, free_name
from tests.support.postgres_server import new_database
from tests.support.running import run_real
from zmqcluster.cluster.workers.directory import directory_of
from zmqcluster.otp.durable.state_format import decode_entries
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.store import Key

pytestmark = pytest.mark.cluster

OLD, NEW = os.environ.get("RELEASED_PYTHON", ""), sys.executable
needs_release = pytest.mark.skipif(not OLD, reason="needs a built 0.1.0: make test-upgrade")
SERVE = "from tests.support.upgrade_node import main; main()"
KIND, KEYS, WITHIN_S = "test upgrade accounts", "abcdef", 90.0


class Site:
    """Two nodes that host the accounts, and a client in this process."""

    def __init__(self, store: str, folder: Path) -> None:
        self.store, self.folder = store, folder
        (folder / "tests").symlink_to(ROOT / "tests")  # in ROOT, 0.1.0 would import this release
        self.names, self.web = [free_name("shop0"), free_name("shop1")], free_name("web")
        self.client = zc.Workers(upgrade_node.Account, supervisor=zc.ClusterSupervisor(KIND, hosts=False))
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.replies: dict[tuple[str, str], int] = {}

    def run(self, main) -> None:
        run_real(main, name=self.web, cookie=COOKIE, topologies=[zc.Static(self.names)], store=self.store)

    async def stop(self, name: str) -> None:
        if name in self.processes:
            self.processes[name].terminate()
            await asyncio.to_thread(self.processes[name].wait, WITHIN_S)
            await until(lambda: name not in self.client.supervisor.members())

    async def restart(self, name: str, python: str, shards: int = 0) -> None:
        await self.stop(name)
        command = [python, "-Bc", SERVE, self.store, COOKIE, name, self.web, *self.names]
        self.processes[name] = subprocess.Popen(
            command, cwd=self.folder, env={**os.environ, "ACCOUNT_SHARDS": str(shards)}
        )
        await until(lambda: name in self.client.supervisor.members())

    async def command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [NEW, "-m", "zmqcluster", *arguments, "--store", self.store]
        return await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=WITHIN_S)

    async def upgrade(self, *options: str) -> subprocess.CompletedProcess[str]:
        return await self.command("upgrade", "--node", self.names[0], *options)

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
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Site]:
    made = Site(new_database() if request.param == "postgres" else str(tmp_path / "state.db"), tmp_path)
    yield made
    for process in made.processes.values():
        process.kill()
        process.wait()


@pytest.mark.parametrize("site", ["sqlite"], indirect=True)
def test_the_command_upgrades_the_store_of_running_nodes(site: Site) -> None:
    async def main() -> None:
        await zc.Supervisor.start_link([site.client])
        await site.restart(site.names[0], NEW)
        await site.add("a", "first")
        done = await site.upgrade("--cookie", COOKIE)
        assert done.returncode == 0 and "no rollback" in done.stdout and site.web in done.stdout, done.stderr
        assert await zc.node().store.stage() is Stage.UPGRADED
        await site.add("a", "first")

    site.run(main)


@needs_release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
def test_a_new_store_stays_open_to_a_node_of_the_release_that_joins(site: Site) -> None:
    async def main() -> None:
        await zc.Supervisor.start_link([site.client])
        await site.restart(site.names[0], NEW)
        await site.add("a", "first")
        assert current_writer().stage is Stage.NEW
        await site.restart(site.names[1], OLD)
        await asyncio.gather(*(site.add(key, str(number)) for key in KEYS for number in range(100)))
        refused = await site.upgrade("--cookie", COOKIE[::-1])
        assert refused.returncode == 1 and "cannot be checked" in refused.stderr
        assert await zc.node().store.stage() is Stage.SHARED

    site.run(main)


@needs_release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
def test_an_upgrade_and_a_rollback_lose_and_double_nothing(site: Site) -> None:
    client, (first, second), backup = site.client, site.names, str(site.folder / "before.db")
    states = [OLD, "-B", "-m", "zmqcluster", "states", KIND, "a", "--store", site.store]
    if site.store.endswith(".db"):
        Path(site.store).touch()
    subprocess.run(states, cwd=site.folder, check=False, capture_output=True)  # 0.1.0 creates the store

    async def roll_back() -> None:
        await site.restart_under_load(first, OLD)
        refused = await site.upgrade("--cookie", COOKIE)
        assert refused.returncode == 1 and f"{first} runs 0.1.0" in refused.stderr
        await site.restart_under_load(second, OLD)
        for _ in range(2):
            await client["fund"].receive.enqueue.once("during the rollback")()
        assert [letter async for letter in zc.node().store.letters(KIND)]
        assert await client["a"].forget_other("gone")

    async def main() -> None:
        await zc.Supervisor.start_link([client])
        for name in site.names:
            await site.restart(name, OLD)
        assert current_writer().stage is Stage.SHARED
        await site.add("early", "before the backup")
        is_over = asyncio.Event()
        load = asyncio.gather(*(site.load(key, is_over) for key in KEYS))
        await site.wait_for_replies()
        done = await site.command("backup", backup)
        assert done.returncode == 0, done.stderr
        await site.add("early", "after the backup")
        for name in site.names:
            await site.restart_under_load(name, NEW)
        await site.add("gone", "first")
        await site.add("gone", "second")
        await asyncio.gather(*(site.add("busy", str(number)) for number in range(1_200)))
        await roll_back()
        await site.add("busy", "1199")
        await site.add("busy", "on 0.1.0")
        for name in site.names:
            await site.restart_under_load(name, NEW)
        for options, stage in ((["--check"], Stage.SHARED), ([], Stage.UPGRADED)):
            done = await site.upgrade("--cookie", COOKIE, *options)
            assert done.returncode == 0 and await zc.node().store.stage() is stage, done.stderr
        async with asyncio.timeout(WITHIN_S):  # the nodes keep running, and notice it
            for key in (*KEYS, "busy", "gone"):
                while await client[key].read_stage.within(WITHIN_S)() != Stage.UPGRADED.name:
                    await asyncio.sleep(0.2)
        await site.wait_for_replies()
        is_over.set()
        await load
        await check()

    async def check() -> None:
        del site.replies["gone", "first"], site.replies["gone", "second"]
        await site.add("gone", "second")
        await site.add("busy", "upgraded")
        await asyncio.gather(*(site.add(*each) for each in list(site.replies)))
        sent_count = 3  # by the first life of "gone", and by ``enqueue``
        for key in (*KEYS, "busy", "gone"):
            total, sent, _ = await client[key].read()
            assert sorted(reply for (each, _), reply in site.replies.items() if each == key) == [*range(1, total + 1)]
            assert await client[key].read_history() == [*range(1, sent + 1)]
            (saved,) = await zc.node().store.load([Key(KIND, key)])
            assert "zc.replies" not in decode_entries(saved.state)
            sent_count += sent
        async with asyncio.timeout(WITHIN_S):
            while [letter async for letter in zc.node().store.letters(KIND)]:
                await asyncio.sleep(0.1)
        assert await client["fund"].read() == (0, 0, sent_count)
        for name in site.names:
            await site.stop(name)

    async def check_restored() -> None:
        await zc.Supervisor.start_link([client])
        await site.restart(first, OLD)
        assert await client["early"].read.within(WITHIN_S)() == (1, 0, 0)
        await site.add("early", "before the backup")
        await site.add("early", "after the backup")

    site.run(main)
    refused = subprocess.run(states, cwd=site.folder, check=False, capture_output=True, text=True)
    assert refused.returncode != 0 and "later" in refused.stderr, refused.stderr
    site.store = str(site.folder / "restored.db") if site.store.endswith(".db") else new_database()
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
def test_shards_come_with_the_upgrade_and_go_with_a_rollback(site: Site) -> None:
    client = site.client = sharded_client(16)

    async def main() -> None:
        await zc.Supervisor.start_link([client])
        await asyncio.gather(*(site.restart(name, OLD) for name in site.names))
        is_over = asyncio.Event()
        load = asyncio.gather(*(site.load(key, is_over) for key in KEYS))
        for python, shards in ((NEW, 16), (OLD, 0)):
            for name in site.names:
                await site.restart_under_load(name, python, shards)
            await site.wait_for_layout(shards)
        is_over.set()
        await load
        assert [child for child, _, _ in client.supervisor.which_children() if child not in (*KEYS, "fund")] == []
        for key in KEYS:
            total, _, _ = await client[key].read()
            assert sorted(reply for (each, _), reply in site.replies.items() if each == key) == [*range(1, total + 1)]

    site.run(main)
