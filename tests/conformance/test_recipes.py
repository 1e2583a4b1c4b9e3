"""The code of docs/workers/recipes.md keeps its promises under faults. Only ``post`` is replaced."""

import asyncio
import math
import re
import sqlite3
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import datetime
from pathlib import Path
from types import ModuleType
from typing import Any

import psycopg
import pytest

import zmqcluster as zc
from tests.support.postgres_server import new_database
from tests.support.readme import ROOT
from zmqcluster.testing import SimulatedStore, Simulation, check_faults, check_jobs

PAGE = (ROOT / "docs/workers/recipes.md").read_text(encoding="utf-8")
SEEDS = 4
posted: dict[str, Any] = {}  # the bodies that a service has accepted, by their idempotency keys


def code_of(language: str) -> str:
    return "\n".join(re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE))


async def post(path: str, body: object) -> None:
    if body == "poison":
        raise ValueError(body)
    assert posted.setdefault(zc.step_key(), body) == body
    await asyncio.sleep(0.5)


@pytest.fixture
def recipes(monkeypatch: pytest.MonkeyPatch) -> Any:
    module = ModuleType("__main__")  # as in test_docs.py, which defines the same kinds
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(compile(code_of("python runnable"), "recipes.md", "exec", dont_inherit=True), vars(module))
    monkeypatch.setattr(module, "post", post)
    posted.clear()
    return module


def check(scenario: Callable[[], Any], workers: Any, invariant: Callable[..., Any], **options: Any) -> Any:
    return check_faults(scenario, workers, invariant=invariant, seeds=SEEDS, setup=lambda: posted.clear(), **options)


@pytest.mark.zmqcluster(within_s=math.inf)
@pytest.mark.parametrize(
    "expected",
    [
        ["2027-03-27T02:30:00+01:00", "2027-03-28T03:00:00+02:00", "2027-03-29T02:30:00+02:00"],
        ["2026-10-24T02:30:00+02:00", "2026-10-25T02:30:00+02:00", "2026-10-26T02:30:00+01:00"],
    ],
    ids=["spring", "autumn"],
)
async def test_cron_runs_once_a_day_when_the_clocks_change(recipes: Any, expected: list[str]) -> None:
    """The workers restart 40 minutes after the second run. In autumn, that is before the second 2:30."""
    first, second, _ = map(datetime.fromisoformat, expected)
    await asyncio.sleep((first - zc.now()).total_seconds() - 60)
    tree = await zc.Supervisor.start_link([recipes.crons])
    await asyncio.sleep((second - zc.now()).total_seconds() + 2_400)
    await zc.stop(tree)
    await zc.Supervisor.start_link([recipes.crons])
    await asyncio.sleep(30 * 3_600)
    assert list(posted.values()) == expected


def test_cron_runs_once_under_faults(recipes: Any) -> None:
    recipes.CRONTAB["backup"] = "40 0 1 * * *"  # 40 s after virtual time begins

    def invariant() -> None:
        assert list(posted.values()) == ["1970-01-01T01:00:40+01:00"]

    check(lambda: asyncio.sleep(60), recipes.crons, invariant, ignore_alarms=["run"])


def test_conversation_answers_each_message_once_and_in_order(recipes: Any) -> None:
    texts = ["a", "b", "c"]

    async def scenario() -> None:
        for text, pause_s in zip(texts, (0, 3, 0), strict=True):  # the second comes during an answer
            await recipes.conversations["ada"].say.once(text)(text)
            await asyncio.sleep(pause_s)

    def invariant() -> None:
        assert list(posted.values()) == texts

    check(scenario, recipes.conversations, invariant)


def test_poll_has_one_job_for_each_round_under_faults(recipes: Any) -> None:
    recipes.POLL_PAUSE_S = 3

    async def scenario() -> None:
        await recipes.feeds["news"].watch()
        await recipes.feeds["news"].watch()
        while len(posted) < 3:
            await asyncio.sleep(1)
        await recipes.feeds["news"].poll.cancel()

    def invariant() -> None:
        rounds = list(posted.values())
        assert len(rounds) >= 3 and rounds == list(range(len(rounds)))

    check(scenario, recipes.feeds, invariant)


@pytest.mark.zmqcluster(within_s=2_000)
async def test_poll_outlasts_a_failed_round_until_it_is_cancelled(recipes: Any, node: Any) -> None:
    async def fail_first(path: str, number: int) -> None:
        await post(path, number or "poison")

    recipes.post = fail_first
    await zc.Supervisor.start_link([recipes.feeds])
    await recipes.feeds["news"].watch()
    await asyncio.sleep(700)
    await recipes.feeds["news"].poll.cancel()
    await asyncio.sleep(400)
    assert list(posted.values()) == [1, 2]


async def test_debounce_waits_for_quiet_or_a_minute(recipes: Any, node: Any) -> None:
    await zc.Supervisor.start_link([recipes.documents])
    for _ in range(12):
        await recipes.documents["a"].edit("text")
        await asyncio.sleep(7)
    await asyncio.sleep(100)
    assert [body["version"] for body in posted.values()] == [9, 12]


def test_debounce_sends_the_last_edit_once(recipes: Any) -> None:
    async def scenario() -> None:
        for text in "ab":
            await recipes.documents["a"].edit(text)

    check(scenario, recipes.documents, lambda: list(posted.values()).count({"version": 2, "text": "b"}) == 1)


def test_each_item_is_in_one_batch(recipes: Any) -> None:
    items = [f"{number:03}" for number in range(103)]

    async def scenario() -> list[int]:
        await asyncio.gather(*map(recipes.batches["a"].add, items))
        await asyncio.sleep(6)
        return [len(batch) for batch in posted.values()]

    def invariant() -> None:
        assert sorted(item for batch in posted.values() for item in batch) == items

    assert check(scenario, recipes.batches, invariant) == [100, 3]


def test_requests_during_a_run_share_it(recipes: Any) -> None:
    mailbox = recipes.mailboxes["ada"]

    async def scenario() -> int:
        ids = await asyncio.gather(mailbox.refresh(), mailbox.refresh())
        assert len(await mailbox.sync.list()) <= 1
        await mailbox.sync.result(ids[1])
        return len({*ids, await mailbox.refresh()})

    assert check(scenario, recipes.mailboxes, lambda runs_count: len(posted) == runs_count) == 2


def test_failing_event_is_kept_and_delays_no_other(recipes: Any) -> None:
    async def scenario() -> list[str]:
        for body in ("poison", "good", "good"):
            await recipes.events[body].receive(body)
        await asyncio.sleep(1)
        return list(posted.values())

    async def invariant() -> None:
        assert list(posted.values()) == ["good"]
        assert [key async for key, _ in recipes.events.jobs(status="failed")] == ["poison"]

    assert check(scenario, recipes.events, invariant) == ["good"]


def check_sql(recipes: Any, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DATABASE_URL", url)
    with psycopg.connect(url) as db:
        for statement in code_of("sql").splitlines():
            db.execute(statement)

    async def scenario() -> list[Any]:
        with psycopg.connect(url) as db:
            db.execute("DELETE FROM ledger")
            db.execute("DELETE FROM done_steps")
        settle = recipes.payments["a"].settle
        for _ in range(2):
            await settle.result(await settle.start("ada", 5))
        with psycopg.connect(url) as db:
            return db.execute("SELECT * FROM ledger").fetchall()

    assert check_faults(scenario, recipes.payments, invariant=lambda rows: rows == [("ada", 5)] * 2, seeds=SEEDS)
    keys = map(str, range(1_000))
    monkeypatch.setattr(zc, "step_key", lambda: next(keys))  # a planted bug: a repetition has a new key
    with pytest.raises(AssertionError, match="changes the outcome"):
        check_jobs(scenario, recipes.payments)


def test_sql_runs_once_on_postgresql(recipes: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    check_sql(recipes, new_database(), monkeypatch)


@pytest.mark.always
def test_sql_runs_once_on_sqlite(recipes: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class Connection(sqlite3.Connection):
        def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
            return super().execute(sql.replace("%s", "?"), parameters)

    @contextmanager
    def connect(path: str) -> Iterator[Connection]:
        with closing(Connection(path)) as db, db:
            yield db

    monkeypatch.setattr(psycopg, "connect", connect)
    check_sql(recipes, str(tmp_path / "shop.db"), monkeypatch)


def test_updates_are_sent_in_order_although_tries_fail(recipes: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    async def flaky_post(path: str, body: object) -> None:
        if body == "0" and "failed" not in posted:
            posted["failed"] = None
            raise ConnectionError
        await post(path, body)

    async def scenario() -> None:
        for body in "012":
            await recipes.updates["acme"].send.start("acme", body)

    def invariant() -> None:
        bodies = [body for body in posted.values() if body is not None]
        assert bodies == sorted(bodies)

    monkeypatch.setattr(recipes, "post", flaky_post)
    check_faults(scenario, recipes.in_order, recipes.updates, invariant=invariant, seeds=SEEDS, setup=posted.clear)


@pytest.mark.parametrize("killed_after_ms", [None, 30, 60, 20_000])
def test_limit_pauses_after_each_429_and_resumes(
    recipes: Any, monkeypatch: pytest.MonkeyPatch, killed_after_ms: int | None
) -> None:
    """The provider refuses for 100 s and asks for 60 s, so there are two pauses. All nodes die in the first."""
    refused: list[object] = []

    async def limited_post(path: str, body: object) -> None:
        if cluster.loop.time() < opens_s:
            refused.append(body)
            raise recipes.TooManyRequests
        await post(path, body)

    monkeypatch.setattr(recipes, "post", limited_post)
    program = type("Program", (zc.Supervisor,), {"children": [recipes.provider, recipes.throttles, recipes.mails]})
    with Simulation(nodes=2, store=SimulatedStore(latency_s=0.005)) as cluster:
        for name in cluster.names:
            cluster.start(name, program)
        cluster.run_ms(5_000)
        opens_s = cluster.loop.time() + 100
        cluster.run_on("a", lambda: recipes.mails["first"].send.start("first"))
        cluster.eventually(lambda: refused, 5_000, step_ms=5)
        if killed_after_ms is not None:
            cluster.run_ms(killed_after_ms)
            for restart in (cluster.crash, cluster.restart):
                for name in cluster.names:
                    restart(name)
        cluster.run_ms(20_000)
        cluster.run_on("a", lambda: recipes.mails["second"].send.start("second"))
        cluster.eventually(lambda: len(posted) == 2, 150_000, step_ms=1_000)
        assert len(refused) <= 4
        assert cluster.run_on("a", recipes.provider.status).overrides == {}
