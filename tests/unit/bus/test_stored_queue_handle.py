"""``bus.stored_queue(name)`` and the commands that share its code, on both databases."""

import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue

import psycopg
import pytest

import zmqcluster as zc
from tests.support.bus.queue_scripts import await_value
from tests.support.postgres_server import WITHIN_S, new_database, with_store_path
from tests.support.stores.either_store import execute
from zmqcluster.__main__ import main as command
from zmqcluster.stores.queues import repairs


@pytest.fixture(params=["sqlite", "postgres"])
def store(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path))
    monkeypatch.setattr(repairs, "STEP_ROWS", 2)
    monkeypatch.setattr(repairs, "STEP_ROWS", 2)
    return new_database() if request.param == "postgres" else str(tmp_path / "docs.db")


@pytest.fixture
def bus(store: str) -> Iterator[zc.Bus]:
    """It has the queue "q" for all topics, without a consumer."""
    with zc.Bus("docs", store=store) as bus:
        bus.consume(">", print, queue="q").stop()
        yield bus


def enqueue(bus: zc.Bus, ids: str, **options: float) -> None:
    for each in ids:
        bus.enqueue("t", each, id=each, **options)


def drained(bus: zc.Bus, name: str = "q") -> str:
    ids: list[str] = []
    consumer = bus.consume(">", lambda message: ids.append(message.id), queue=name)
    bus.stored_queue(name).join(WITHIN_S)
    consumer.stop()
    return "".join(sorted(ids))


@pytest.mark.always
def test_each_method_meets_a_message_in_each_state(bus: zc.Bus, store: str, capsys: pytest.CaptureFixture[str]) -> None:
    is_running = threading.Event()
    may_return = threading.Event()

    def work(message: zc.Message[str]) -> None:
        if message.id in "fg":
            raise ValueError
        if message.id == "r":
            is_running.set()
            may_return.wait(WITHIN_S)

    queue = bus.stored_queue("q")
    enqueue(bus, "dfgrwxyz")
    consumer = bus.consume(">", work, queue="q", retries=0)
    assert is_running.wait(WITHIN_S)
    assert queue.counts()._asdict() == {"waiting": 4, "delayed": 0, "running": 1, "failed": 2}
    assert [queue.status(each) for each in "dfrw?"] == ["done", "failed", "running", "waiting", None]
    assert [queue.retry(each) for each in "drw?"] == [False] * 4
    assert [queue.cancel(each) for each in "dgrww?"] == [False, True, False, True, False, False]
    assert command(["queues", "--store", store, "--queue", "q", "--cancel", "r"]) != 0
    assert "it is running on" in capsys.readouterr().err
    assert queue.purge() == 3
    with pytest.raises(TimeoutError, match="'q' has not finished"):
        queue.join(0)
    may_return.set()
    assert queue.join() == (0, 0, 0, 1)
    consumer.stop()
    assert queue.retry("f")
    assert queue.status("f") == "waiting"
    assert drained(bus) == "f"
    assert drained(bus, "other") == "dfgrwxyz"


def test_join_of_a_batch_ignores_other_messages(bus: zc.Bus, store: str, caplog: pytest.LogCaptureFixture) -> None:
    ids = ["NULL", 'it\'s "\\{,}', "é😀", " ", *map(str, range(1_100))]
    queue = bus.stored_queue("q")
    bus.enqueue("t", 0, id="tomorrow", delay_s=86_400)
    bus.enqueue_many("t", range(len(ids)), ids=ids)
    with pytest.raises(TimeoutError, match=r"1,104 waiting, 1 delayed, 0 running, 0 failed.*--list delayed"):
        queue.join(0, ids=[*ids, *ids, "tomorrow"])
    bus.consume(">", lambda message: 1 / message.value, queue="q", retries=0, concurrency=8)
    assert queue.join(WITHIN_S, ids=ids) == (0, 0, 0, 1)
    assert "does not know" not in caplog.text
    with zc.Bus("other", store=store) as other:
        other.enqueue("t", 0, id="foreign")
    with pytest.raises(zc.ConfigError, match=r"for 1 of its ids.*has never had.*'foreign'"):
        queue.join(0, ids=["1", "foreign"])


def test_join_accepts_an_unknown_id_once_a_message_of_its_scope_has_expired(bus: zc.Bus, store: str) -> None:
    def expire() -> None:
        execute(store, "UPDATE zmqcluster_messages SET expires_ms = 0")
        consumer = bus.consume(">", print, queue="q")
        await_value(lambda: execute(store, "SELECT count(*) FROM zmqcluster_messages"), [(0,)])
        consumer.stop()

    with zc.Bus("other", store=store) as other:
        other.consume("t", print, queue="q")
        other.stored_queue("q").join(WITHIN_S, ids=[other.enqueue("t", 0)])
    expire()
    with pytest.raises(zc.ConfigError, match="has never had"):
        bus.stored_queue("q").join(ids=["a"])
    enqueue(bus, "a")
    assert drained(bus) == "a"
    expire()
    assert bus.stored_queue("q").join(ids=["a"]) == (0, 0, 0, 0)
    enqueue(bus, "b")
    assert drained(bus) == "b"


def test_join_raises_for_a_message_that_no_queue_has_matched(store: str) -> None:
    with zc.Bus("docs", store=store) as bus:
        bus.consume("files", print, queue="files").stop()
        with pytest.raises(zc.ConfigError, match="has the topic 'fils'"):
            bus.stored_queue("files").join(ids=bus.enqueue_many("fils", [1, 2]))


@pytest.mark.parametrize("store", ["postgres"], indirect=True)
@pytest.mark.parametrize("way", ["purge", "delete"])
def test_removal_beside_an_old_snapshot_reads_each_task_only_a_few_times(bus: zc.Bus, store: str, way: str) -> None:
    count = 200
    bus.enqueue_many("t", range(count))
    with psycopg.connect(store) as dump:
        dump.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY")
        dump.execute("SELECT 1")
        bus.close()
        assert command(["queues", "--store", store, "--queue", "q", f"--{way}"]) == 0
    sessions = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()"
    await_value(lambda: execute(store, sessions), [(1,)])  # a session reports its statistics when it ends
    reads = "SELECT idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = 'zmqcluster_tasks_pkey'"
    [(read_count,)] = execute(store, reads)
    assert count <= read_count < 5 * count


def test_cancel_that_races_with_a_fetch_has_one_winner(bus: zc.Bus) -> None:
    """Each message is cancelled when the consumer is about to fetch it."""
    handled: list[str] = []
    bus.consume(">", lambda message: handled.append(message.id), queue="q", concurrency=2)
    queue = bus.stored_queue("q")

    def enqueue_and_cancel(message_id: str) -> bool:
        return queue.cancel(bus.enqueue("t", 0, id=message_id))

    ids = [f"{number:03}" for number in range(200)]
    with ThreadPoolExecutor(40) as threads:
        outcomes = dict(zip(ids, threads.map(enqueue_and_cancel, ids), strict=True))
    queue.join(WITHIN_S)
    assert sorted(handled) == [each for each, is_cancelled in outcomes.items() if not is_cancelled]


@pytest.mark.parametrize("store", ["postgres"], indirect=True)
@pytest.mark.parametrize("is_fetched", [True, False])
def test_cancel_awaits_the_outcome_of_an_open_fetch_and_blocks_nothing(
    bus: zc.Bus, store: str, is_fetched: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps: SimpleQueue[object] = SimpleQueue()
    monkeypatch.setattr(repairs, "within_step", lambda rows: steps.put(rows) or rows)
    enqueue(bus, "a")
    with ThreadPoolExecutor() as threads, psycopg.connect(with_store_path(store)) as fetch:
        fetch.execute("UPDATE zmqcluster_tasks SET state = 'running'")
        cancel = threads.submit(bus.stored_queue("q").cancel, "a")
        for _ in range(2):
            steps.get(timeout=WITHIN_S)
        enqueue(bus, "b")
        if not is_fetched:
            fetch.rollback()
    assert cancel.result() is not is_fetched


@pytest.mark.parametrize("way", ["method", "command"])
def test_messages_of_an_unfinished_backfill_do_not_come_back(bus: zc.Bus, store: str, way: str) -> None:
    enqueue(bus, "abc")
    execute(store, "DELETE FROM zmqcluster_tasks")
    execute(store, "UPDATE zmqcluster_queues SET backfill_end = 3")
    if way == "method":
        assert bus.stored_queue("q").purge() == 3
    else:
        assert command(["queues", "--store", store, "--queue", "q", "--cancel", "b"]) == 0
        assert bus.stored_queue("q").counts().waiting == 2
        assert command(["queues", "--store", store, "--queue", "q", "--purge"]) == 0
    assert drained(bus) == ""


def test_deleted_queue_does_not_repeat_its_messages(bus: zc.Bus, store: str) -> None:
    enqueue(bus, "ab")
    assert drained(bus) == "ab"
    assert command(["queues", "--store", store, "--queue", "q", "--delete"]) == 0
    with pytest.raises(zc.ConfigError, match=r"has no stored queue 'q'.*It has none"):
        bus.stored_queue("q").counts()
    with pytest.raises(zc.ConfigError, match=r"'q' was deleted.*--queue=q '--topic=>' --no-ordered"):
        drained(bus)
    assert command(["queues", "--store", store, "--queue=q", "--topic=>", "--no-ordered"]) == 0
    enqueue(bus, "c")
    assert drained(bus) == "c"
    assert drained(bus, "new") == "abc"


def test_missing_file_is_not_created(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path))
    with zc.Bus("docs", store=str(tmp_path / "typo.db")) as bus, pytest.raises(zc.ConfigError, match="It has none"):
        bus.stored_queue("q").counts()
    assert not (tmp_path / "typo.db").exists()


def test_delayed_messages_are_counted_apart_and_can_be_removed(
    bus: zc.Bus, store: str, capsys: pytest.CaptureFixture[str]
) -> None:
    queue = bus.stored_queue("q")
    enqueue(bus, "abc", delay_s=3600)
    assert (queue.counts(), queue.status("a"), queue.retry("a")) == ((0, 3, 0, 0), "delayed", False)
    assert command(["queues", "--store", store, "--json"]) == 0
    listed = json.loads(capsys.readouterr().out)
    assert (listed["waiting"], listed["oldest_s"], listed["delayed"]) == (0, None, 3)
    with pytest.raises(TimeoutError):
        queue.join(0)
    assert (queue.cancel("a"), queue.purge(), queue.join(0)) == (True, 2, (0, 0, 0, 0))


@pytest.mark.parametrize("target_kind", ["sqlite", "postgres"])
def test_backup_keeps_delays_and_cancellations(bus: zc.Bus, store: str, target_kind: str, tmp_path: Path) -> None:
    enqueue(bus, "d", delay_s=3600)
    enqueue(bus, "cw")
    assert bus.stored_queue("q").cancel("c")
    bus.close()
    target = new_database() if target_kind == "postgres" else str(tmp_path / "target.db")
    assert command(["backup", str(tmp_path / "backup.db"), "--store", store]) == 0
    assert command(["restore", str(tmp_path / "backup.db"), "--store", target]) == 0
    with zc.Bus("docs", store=target) as restored:
        with pytest.raises(zc.KeyReused, match="cancelled"):
            enqueue(restored, "c")
        assert [restored.stored_queue("q").status(each) for each in "dcw"] == ["delayed", "done", "waiting"]
        restored.consume(">", print, queue="later").stop()
        assert restored.stored_queue("later").status("d") == "delayed"
