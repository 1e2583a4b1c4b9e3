"""Each contract test of a store bites: it passes on a right store, and fails on one with a planted bug."""

import asyncio
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from examples.redis_store import RedisStore
from tests.support.stores.redis_contract import RedisContract
from zmqcluster.stores.store import Change, Key, Saved
from zmqcluster.testing import ServerStoreContract, StoreContract

ROOT = Path(__file__).parents[3]
STEP = 1 << 32
HANGS_S = 0.3  # for bugs that make a test wait forever
BUGS = {  # and the test that finds each
    "an identity for each node": "identity_is_the_same_for_all_nodes",
    "one identity for all": "identity_differs_between_databases",
    "invents a version": "unknown_server_has_revision_zero",
    "load sorts its keys": "load_answers_each_key_in_order",
    "drops the version": "load_answers_each_key_in_order",
    "truncates states": "states_are_any_bytes_of_any_size",
    "ignores case": "similar_keys_are_different_servers",
    "ignores the writer": "last_writer_is_accepted_without_loading_again",
    "accepts all": "stale_writer_is_refused_and_changes_nothing",
    "accepts later revisions": "writer_that_loaded_a_higher_revision_is_refused",
    "keeps the first writer": "writer_that_loaded_the_last_revision_takes_over",
    "checks, then writes": "one_of_two_concurrent_writers_is_accepted",
    "checks the batch first": "each_change_of_a_batch_has_its_own_answer",
    "counts from loaded": "each_change_raises_the_revision_by_one",
    "refuses a missing row": "change_of_a_missing_row_is_accepted",
    "counts a missing row from 0": "each_change_raises_the_revision_by_one",
    "caches loads": "other_nodes_see_a_change_when_save_returns",
    "drops a write": "states_lists_a_kind_by_name",
    "check accepts all": "check_answers_as_save_would",
    "check saves": "check_writes_nothing",
    "forgets only the last revision": "server_is_forgotten_though_it_has_changed_since",
    "deletes forgotten rows": "old_copy_of_a_forgotten_server_is_refused",
    "reuses revisions": "forgotten_server_starts_again_with_unused_revisions",
    "always forgets": "late_request_to_forget_is_refused_after_a_new_start",
    "lists tombstones": "forgotten_server_is_not_listed_and_has_no_alarm",
    "lists one page": "states_lists_a_kind_by_name",
    "lists after inclusively": "states_lists_a_kind_by_name",
    "drops alarms": "due_lists_a_kind_until_a_time_earliest_first",
    "due by name": "due_lists_a_kind_until_a_time_earliest_first",
    "due lists one page": "due_lists_all_alarms_of_the_same_time",
    "keeps old alarms": "each_change_replaces_the_alarm",
    "hangs in a listing": "requests_are_answered_during_a_listing",
}
SERVER_BUGS = {
    "raises errors of its driver": "outage_raises_os_error_and_the_store_recovers",
    "loads nothing in an outage": "outage_raises_os_error_and_the_store_recovers",
    "does not number its requests": "late_request_does_not_replace_a_later_state",
    "saves in the background": "late_request_does_not_replace_a_later_state",
    "saves one by one": "interrupted_batch_is_saved_as_a_whole_or_not_at_all",
    "retries silently": "change_that_may_be_saved_is_not_reported_as_refused",
    "has no log on the disk": "acknowledged_change_survives_a_crash_of_the_server",
    "hangs on to connections": "close_ends_all_connections",
}


@dataclass
class Database:
    identity: str = field(default_factory=lambda: uuid4().hex)
    rows: dict[Key, tuple[str, Saved, int | None]] = field(default_factory=dict)  # with the writer and the alarm


class PlantedStore:
    """A store by the rules of docs/reference/custom-stores.md, but for ``bug``."""

    def __init__(self, database: Database, bug: str) -> None:
        self.database, self.rows, self.bug = database, database.rows, bug
        self.cache: dict[Key, Saved] = {}
        self.lock = asyncio.Lock() if bug == "hangs in a listing" else nullcontext()

    async def identity(self) -> str:
        wrong = {"an identity for each node": uuid4().hex, "one identity for all": "own"}
        return wrong.get(self.bug, self.database.identity)

    async def load(self, keys: list[Key]) -> list[Saved]:
        async with self.lock:
            if self.bug == "caches loads":
                return [self.cache.setdefault(key, self.row(key)[1]) for key in keys]
            return [self.row(key)[1] for key in (sorted(keys) if self.bug == "load sorts its keys" else keys)]

    async def save(self, changes: list[Change]) -> list[bool]:
        if self.bug not in ("checks, then writes", "checks the batch first"):
            return [self.accepts(change) and self.write(change) for change in changes]
        accepted = [self.accepts(change) for change in changes]
        if self.bug == "checks, then writes":
            await asyncio.sleep(0)
        return [is_accepted and self.write(change) for is_accepted, change in zip(accepted, changes, strict=True)]

    async def check(self, changes: list[Change]) -> list[bool]:
        if self.bug == "check saves":
            return await self.save(changes)
        return [self.bug == "check accepts all" or self.accepts(change) for change in changes]

    async def due(self, kind: str, until_ms: int) -> AsyncIterator[str]:
        alarms = [(ms, key.name) for key, (_, _, ms) in self.rows.items() if key.kind == kind and ms and ms <= until_ms]
        alarms.sort(key=lambda alarm: alarm[self.bug == "due by name"])
        async with self.lock:
            for _, name in alarms[: 1_000 if self.bug == "due lists one page" else None]:
                yield name

    async def states(self, kind: str, after: str = "") -> AsyncIterator[tuple[str, Saved]]:
        for key, (_, saved, _) in sorted(self.rows.items())[: 1_000 if self.bug == "lists one page" else None]:
            is_after = key.name > after or (key.name == after and self.bug == "lists after inclusively")
            if key.kind == kind and is_after and (saved.state is not None or self.bug == "lists tombstones"):
                yield key.name, saved

    async def close(self) -> None:
        pass

    def stored(self, key: Key) -> Key:
        return Key(key.kind, key.name.lower()) if self.bug == "ignores case" else key

    def row(self, key: Key) -> tuple[str, Saved, int | None]:
        return self.rows.get(self.stored(key), ("", Saved(0, int(self.bug == "invents a version"), None), None))

    def accepts(self, change: Change) -> bool:
        writer, (revision, _, _), _ = self.row(change.key)
        if not revision:
            return not (change.loaded and self.bug == "refuses a missing row")
        if self.bug == "accepts all" or (self.bug == "accepts later revisions" and change.loaded > revision):
            return True
        if change.state is None and self.bug != "forgets only the last revision":
            return revision < change.loaded + STEP or self.bug == "always forgets"
        return revision == change.loaded or (writer == change.writer and self.bug != "ignores the writer")

    def write(self, change: Change) -> bool:
        writer, (revision, _, _), wake_ms = self.row(change.key)
        if self.bug == "drops a write" and change.key.name.endswith("77"):
            return True
        if change.state is None and self.bug == "deletes forgotten rows":
            return bool(self.rows.pop(change.key))
        if self.bug == "counts from loaded" or not (revision or self.bug == "counts a missing row from 0"):
            revision = change.loaded
        saved = Saved(
            revision + (STEP if change.state is None else 1),
            1 if self.bug == "drops the version" else change.version,
            change.state and change.state[: 65_535 if self.bug == "truncates states" else None],
        )
        wake_ms = {"drops alarms": None, "keeps old alarms": change.wake_ms or wake_ms}.get(self.bug, change.wake_ms)
        writer = writer if writer and self.bug == "keeps the first writer" else change.writer
        self.rows[self.stored(change.key)] = writer, saved, wake_ms
        return True


class TestStoreWithoutBug(StoreContract):
    bug = ""

    def create_database(self, folder: Path) -> Database:
        return Database()

    def open_store(self, database: Database) -> PlantedStore:
        return PlantedStore(database, self.bug)

    async def remove_tombstones(self, database: Database) -> None:
        if self.bug == "reuses revisions":
            database.rows.clear()


class PlantedRedisStore(RedisStore):
    """The example, but for ``bug``. What it leaves behind is ended by ``leftovers``."""

    def __init__(self, url: str, bug: str, leftovers: AsyncExitStack) -> None:
        super().__init__(url)
        self.bug, self.leftovers = bug, leftovers
        leftovers.push_async_callback(super().close)

    async def load(self, keys: list[Key]) -> list[Saved]:
        try:
            return await super().load(keys)
        except OSError as error:
            if self.bug == "loads nothing in an outage":
                return [Saved(0, 0, None)] * len(keys)
            raise RuntimeError("of the driver") if self.bug == "raises errors of its driver" else error from None

    async def save(self, changes: list[Change]) -> list[bool]:
        match self.bug:
            case "does not number its requests":
                self._saves_count = 0
            case "saves one by one":
                return [answer for change in changes for answer in await RedisStore.save(self, [change])]
            case "retries silently":
                with suppress(OSError):
                    return await super().save(changes)
            case "saves in the background":
                self.leftovers.callback(asyncio.get_running_loop().call_later(60, super().save, changes).cancel)
                return [True] * len(changes)
        return await super().save(changes)

    async def close(self) -> None:
        """See ``leftovers``."""


class PlantedRedisContract(RedisContract):
    bug = ""

    @property
    def appendonly(self) -> str:
        return "no" if self.bug == "has no log on the disk" else "yes"

    def store_of(self, url: str) -> RedisStore:
        return PlantedRedisStore(url, self.bug, self._resources)


@pytest.mark.parametrize(("bug", "test"), (BUGS | SERVER_BUGS).items(), ids=[*BUGS, *SERVER_BUGS])
@pytest.mark.always
def test_rule_bites_on_planted_bug(bug: str, test: str) -> None:
    contract: Any = TestStoreWithoutBug() if bug in BUGS else PlantedRedisContract()
    contract.bug = bug
    failure: type[Exception] = RuntimeError if bug == "raises errors of its driver" else AssertionError
    if bug.startswith("hangs"):
        contract.timeout_s, failure = HANGS_S, TimeoutError
    with pytest.raises(failure):
        getattr(contract, f"test_{test}")()


def test_each_rule_has_a_planted_bug() -> None:
    rules = {name.removeprefix("test_") for name in dir(ServerStoreContract) if name.startswith("test_")}
    assert rules == {*BUGS.values(), *SERVER_BUGS.values()}


@pytest.mark.always
def test_contract_runs_in_another_project_and_explains_failures(tmp_path: Path) -> None:
    (tmp_path / "test_own.py").write_text(
        "from zmqcluster.stores.memory import MemoryStore\n"
        "from zmqcluster.testing import ServerStoreContract, StoreContract\n"
        "class Careless(MemoryStore):\n"
        "    async def check(self, changes): return [True] * len(changes)\n"
        "class TestCareless(StoreContract):\n"
        "    def create_database(self, folder): return Careless()\n"
        "    def open_store(self, database): return database\n"
        "class TestUnfinished(StoreContract): pass\n"
    )
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "zmqcluster.testing.plugin", "-k", "test_check"]
    output = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True).stdout
    assert "3 failed, 1 passed" in output
    assert "assert [True, True, True] == [True, True, False]" in output
    assert "TestUnfinished needs the method create_database(folder)" in output
