"""The command ``queues`` on both databases, while no program runs."""

import asyncio
import json
import re
import shlex
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.postgres_server import new_database, sql
from tests.support.stores.queue_exchanges import exchange
from zmqcluster.__main__ import main
from zmqcluster.bus.stored_queues.group_commit import QueueMatcher
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.queues import repairs, summary
from zmqcluster.stores.queues.appending import MessageBatch
from zmqcluster.stores.queues.database import QueueDatabase
from zmqcluster.stores.queues.definitions import backfill_step, create_queue, read_scope
from zmqcluster.stores.queues.records import FAILED, PAUSED, WAITING, NewMessage, QueueDefinition, TaskOutcome
from zmqcluster.stores.queues.retention import delete_step
from zmqcluster.stores.queues.store import QueueStore

WORKERS = QueueDefinition("docs", "workers", ("new.*",), False)
AUDIT = QueueDefinition("docs", "audit", ("new.pdf",), False)
ERROR = 'Traceback (most recent call last):\n  File "worker.py", line 3\nValueError: \x1b[2J\nsecond line'
HOUR_MS = 3_600_000


async def append(database: QueueDatabase, topic: str, ids: str, scope: str = "docs", delay_ms: int = 0) -> None:
    """Each character is an id. The messages expire at once."""
    version, queues = await read_scope(database, scope)
    value = zc.encode({"pages": 3, "password": "hunter2"})
    messages = [NewMessage(each, topic, 0, "", value, delay_ms) for each in ids]
    matching = {topic: QueueMatcher(queues.values()).matching(topic)}
    assert await database.run(MessageBatch(scope, "front@host", version, messages, matching))


async def fail(database: QueueDatabase, queue: QueueDefinition, count: int, state: str, end: str = FAILED) -> list[int]:
    """Take messages and fail them. Return their earlier tries."""
    leases = await exchange(database, queue, "member", count=count, source="new" if state == WAITING else "retry")
    outcomes = [TaskOutcome(each, end, HOUR_MS if end == PAUSED else 0, ERROR) for each in leases]
    await exchange(database, queue, "member", *outcomes, number=2)
    return [each.failed_count for each in leases]


async def fill(database: QueueDatabase) -> None:
    """In WORKERS a, b and c are failed, d is paused, e runs and f waits. In AUDIT a is failed."""
    for queue in (WORKERS, AUDIT):
        await create_queue(database, queue, HOUR_MS)
    await append(database, "new.pdf", "a")
    await append(database, "new.txt", "bcdef")
    await fail(database, AUDIT, 1, WAITING)
    await fail(database, WORKERS, 3, WAITING)
    await fail(database, WORKERS, 1, WAITING, PAUSED)
    await exchange(database, WORKERS, "other", number=1, count=1)


async def kept_ids(database: QueueDatabase) -> str:
    await delete_step(database)
    [rows] = await database.read(("SELECT id FROM zmqcluster_messages ORDER BY number", {}))
    return "".join(each for (each,) in rows)


class Operator:
    def __init__(self, store: str, capsys: pytest.CaptureFixture[str]) -> None:
        self.store = store
        self.out = self.err = ""
        self._capsys = capsys

    def run(self, words: str) -> int:
        self._capsys.readouterr()
        code = main(["queues", *shlex.split(words), "--store", self.store])
        self.out, self.err = self._capsys.readouterr()
        return code

    def lines(self, words: str = "") -> list[dict[str, Any]]:
        assert self.run(f"{words} --json") == 0, self.err
        return [json.loads(line) for line in self.out.splitlines()]

    def counts(self) -> dict[str, tuple[int, int, int]]:
        return {each["queue"]: (each["waiting"], each["running"], each["failed"]) for each in self.lines()}

    def in_store(self, function: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
        async def run() -> Any:
            queues = QueueStore(open_store(self.store))
            try:
                await queues.open()
                return await function(queues.synced, *arguments)
            finally:
                await queues.close()

        return asyncio.run(run())


@pytest.fixture(params=["sqlite", "postgres"])
def operator(
    request: pytest.FixtureRequest, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Operator:
    monkeypatch.setattr(repairs, "STEP_ROWS", 2)
    made = Operator(new_database() if request.param == "postgres" else str(tmp_path / "docs.db"), capsys)
    made.in_store(fill)
    return made


@pytest.mark.always
def test_counts_and_errors_are_shown_as_text(operator: Operator, monkeypatch: pytest.MonkeyPatch) -> None:
    assert operator.counts() == {"audit": (0, 0, 1), "workers": (2, 1, 3)}
    assert [each["oldest_s"] is None for each in operator.lines()] == [True, False]
    assert operator.run("") == 0 and r"d  retrying  new.txt  tries: 1  ValueError: \u001b[2J" in operator.out
    assert operator.run("--show b") == 0 and "worker.py" in operator.out and '"pages": 3' in operator.out
    assert "\x1b" not in operator.out and "hunter2" not in operator.out
    assert [each["error"] for each in operator.lines("--show a")] == [ERROR, ERROR]
    monkeypatch.setattr(summary, "QUEUE_COUNT_MAX", 1)
    assert operator.counts()["workers"] == (1, 1, 1)


def test_list_prints_the_messages_of_one_state_in_pages(operator: Operator, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(summary, "PAGE_ROWS", 2)
    operator.in_store(append, "new.txt", "xyz", "docs", HOUR_MS)
    operator.in_store(append, "new.txt", "gh")
    for state, ids in {"waiting": "fgh", "delayed": "dxyz", "running": "e", "failed": "abc"}.items():
        assert "".join(each["id"] for each in operator.lines(f"--queue workers --list {state}")) == ids
    for line in operator.lines("--queue workers --list delayed"):
        assert datetime.fromisoformat(line["due"]) > datetime.now(UTC) + timedelta(minutes=30)
    assert operator.run("--queue workers --list delayed") == 0 and "4 delayed" in operator.err
    assert re.match(r"d  new.txt  due \S+Z  tries: 1  ValueError: \\u001b.*\nx  new.txt  due \S+Z\n", operator.out)
    assert operator.run("--list delayed") == 2


def test_retry_delayed_ends_only_backoffs_and_keeps_the_attempts(operator: Operator) -> None:
    operator.in_store(append, "new.txt", "x", "docs", HOUR_MS)
    assert operator.run("--retry delayed") == 2
    assert [(each["id"], each["tries"]) for each in operator.lines("--queue workers --retry delayed")] == [("d", 1)]
    assert [each["id"] for each in operator.lines("--queue workers --list delayed")] == ["x"]
    assert operator.counts()["workers"] == (2, 1, 3)
    assert operator.in_store(fail, WORKERS, 5, PAUSED) == [1]


def test_retry_still_finds_a_message_whose_id_is_delayed(operator: Operator) -> None:
    operator.in_store(append, "new.txt", ["delayed"])
    operator.in_store(fail, WORKERS, 2, WAITING)
    assert [each["id"] for each in operator.lines("--retry delayed")] == ["delayed"]
    assert [each["id"] for each in operator.lines("--queue workers --list delayed")] == ["d"]


def test_an_unclear_or_wrong_command_changes_nothing(operator: Operator) -> None:
    unclear = ("--drop a", "--drop all", "--delete", "--queue= --delete", "--ordered", "--drop-unmatched x")
    for words in (*unclear, "--retry b --drop c", "--queue audit --topic a.>.b"):
        assert operator.run(words) == 2, words
    for words in ("--drop d", "--retry e", "--drop=", "--show z"):
        assert operator.run(words) == 1, words
    assert operator.counts() == {"audit": (0, 0, 1), "workers": (2, 1, 3)}


def test_the_operator_learns_what_becomes_of_messages_that_are_not_failed(operator: Operator) -> None:
    assert operator.run("--queue workers") == 0 and "e  new.txt  on other" in operator.out
    assert operator.run("--drop e") == 1 and "running on other" in operator.err and "timeout_s" in operator.err
    assert operator.run("--retry d") == 1 and "after its backoff" in operator.err
    assert operator.run("--queue workers --drop all") == 0 and "after its backoff" in operator.err
    assert operator.run("--queue audit --retry all") == 0 and operator.err == "1 message(s) retried\n"


def test_a_message_between_its_tries_is_retried_or_dropped_by_queue_and_id(operator: Operator) -> None:
    assert [each["id"] for each in operator.lines("--queue workers --retry d")] == ["d"]
    assert operator.in_store(fail, WORKERS, 9, PAUSED, PAUSED) == [0]
    assert [each["id"] for each in operator.lines("--queue workers --drop d")] == ["d"]
    assert operator.run("--queue workers --drop e") == operator.run("--queue workers --drop f") == 1
    assert operator.counts()["workers"] == (1, 1, 3)


def test_retry_restores_the_tries_and_ends_while_messages_keep_failing(
    operator: Operator, monkeypatch: pytest.MonkeyPatch
) -> None:
    retry = repairs.retry_failed

    async def retry_and_fail(database: QueueDatabase, queue: QueueDefinition, numbers: list[int], **_: bool) -> object:
        tasks = await retry(database, queue, numbers)
        assert await fail(database, queue, 9, PAUSED) == [0] * len(numbers)
        await append(database, "new.txt", next(new_ids))
        await fail(database, queue, 9, WAITING)
        return tasks

    new_ids = iter("wxyz")
    monkeypatch.setattr(repairs, "retry_failed", retry_and_fail)
    assert [each["id"] for each in operator.lines("--queue workers --retry all")] == list("abcf")
    assert [each["id"] for each in operator.lines("--retry b")] == ["b"]
    assert operator.counts()["audit"] == (0, 0, 1)


def test_drop_and_delete_free_expired_messages_but_spare_other_queues(operator: Operator) -> None:
    assert operator.in_store(kept_ids) == "abcdef"
    assert [each["id"] for each in operator.lines("--queue workers --drop all")] == list("abc")
    assert operator.in_store(kept_ids) == "adef"
    assert operator.run("--queue workers --delete") == 0 and "3 message(s)" in operator.err
    assert "frees no space yet" in operator.err
    assert operator.in_store(kept_ids) == "a"
    assert operator.counts() == {"audit": (0, 0, 1)}


def test_the_documented_statement_deletes_only_finished_messages(operator: Operator) -> None:
    page = (Path(__file__).parents[4] / "docs/bus/stored-queues-on-call.md").read_text()
    statement = page.partition("```sql")[2].partition("```")[0]
    operator.in_store(append, "unmatched", "u")
    assert operator.run("--queue workers --drop all") == 0
    if "://" in operator.store:
        sql(operator.store, statement)
        sql(operator.store, "VACUUM FULL zmqcluster_messages")
    else:
        with closing(sqlite3.connect(operator.store)) as connection:
            connection.executescript(f"PRAGMA secure_delete=OFF; {statement} VACUUM")
    [rows] = operator.in_store(lambda database: database.read(("SELECT id FROM zmqcluster_messages", {})))
    assert sorted(each for (each,) in rows) == list("adefu")


def test_an_interrupted_delete_gets_no_further_messages(operator: Operator, monkeypatch: pytest.MonkeyPatch) -> None:
    late = operator.in_store(create_queue, WORKERS._replace(name="late"), HOUR_MS)
    with monkeypatch.context() as patches:
        patches.setattr(repairs, "REMAINING", "SELECT broken")
        assert operator.run("--queue late --delete") != 0 and operator.run("--queue workers --delete") != 0
    operator.in_store(append, "new.txt", "g")
    assert not operator.in_store(backfill_step, late, bool)
    assert operator.run("") == 0 and "--delete has not finished" in operator.out
    assert operator.run("--queue workers --delete") == 0 and "6 message(s)" in operator.err
    assert operator.run("") == 0 and "--delete has not finished" not in operator.out


def test_only_the_named_unmatched_messages_are_dropped(operator: Operator) -> None:
    for arguments in (("nwe.txt", "uvw"), ("old", "x"), ("nwe.txt", "y", "shop")):
        operator.in_store(append, *arguments)
    topics = [["docs", "nwe.txt"], ["docs", "old"], ["shop", "nwe.txt"]]
    assert operator.lines()[-1] == {"unmatched": 5, "topics": topics}
    assert operator.lines("--scope shop") and not operator.lines("--scope other")
    assert operator.run("--scope docs --drop-unmatched *.txt") == 0 and operator.err == "3 message(s) dropped\n"
    assert operator.in_store(kept_ids) == "abcdefxy"


def test_the_command_in_the_refusal_of_a_member_works(operator: Operator, monkeypatch: pytest.MonkeyPatch) -> None:
    async def consume() -> str:
        async with zc.AsyncBus("docs") as bus:
            try:
                await bus.consume(["old.>", "-it's"], print, queue="audit", ordered=True)
            except zc.ConfigError as refusal:
                return str(refusal)
        return ""

    if "://" in operator.store:
        monkeypatch.setenv("ZMQCLUSTER_STORE", operator.store)
    assert main(shlex.split(zc.run(consume, store=operator.store).partition(" zmqcluster ")[2])) == 0
    assert zc.run(consume, store=operator.store) == ""
    [audit] = operator.lines("--queue audit --no-ordered")
    assert (audit["topics"], audit["ordered"], audit["failed"]) == (["-it's", "old.>"], False, 1)


def test_no_store_is_created_or_migrated(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert Operator(str(tmp_path / "missing.db"), capsys).run("") == 2 and not list(tmp_path.glob("missing*"))
    url = new_database()
    assert Operator(url, capsys).run("--retry a") == 2
    assert sql(url, "SELECT 1 FROM pg_tables WHERE tablename ~ 'zmqcluster'") == []
