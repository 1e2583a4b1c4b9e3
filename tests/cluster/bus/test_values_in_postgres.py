"""The user's data is in the text of no statement, so PostgreSQL neither shows it to monitoring roles nor logs it."""

import base64
from contextlib import ExitStack

import pytest

import zmqcluster as zc
from tests.support.postgres_server import WITHIN_S, new_database, pgbouncer, server, sql
from tests.support.running import run_real
from zmqcluster.__main__ import main as command

pytestmark = pytest.mark.cluster

SECRET = "hunter2hunter2hunter2"
FORMS = [SECRET, SECRET.encode().hex(), *(base64.b64encode(SECRET.encode()[n : n + 15]).decode() for n in range(3))]


class Vault(zc.GenServer, durable="test vaults in postgres"):
    text: str = ""

    @zc.call
    def put(self, text: str) -> str:
        self.text = text
        return text


async def use_worker():
    await (await Vault.start(name=SECRET)).put.once(SECRET).within(WITHIN_S)(SECRET)


def fail(message):
    raise ValueError(SECRET)


def use_queues(url):
    topic = f"mails.{SECRET}"
    with zc.Bus("site", store=url) as bus:
        consumer = bus.consume("mails.*", fail, queue="senders", retries=0)
        for _ in range(2):
            bus.enqueue(topic, SECRET, id=SECRET, headers={"token": SECRET})
        bus.enqueue(topic, SECRET * 10_000)
        bus.enqueue_many(topic, [SECRET] * 3, ids=[f"{SECRET}{n}" for n in range(3)])
        bus.enqueue_many(f"other.{SECRET}", [SECRET] * 500)
        queue = bus.stored_queue("senders")
        assert queue.join(timeout_s=WITHIN_S).failed == 5
        consumer.stop()
        assert queue.status(SECRET) == "failed"
        assert queue.retry(SECRET) and queue.cancel(SECRET)


@pytest.mark.parametrize("is_pooled", [False, True], ids=["direct", "pgbouncer"])
def test_log_of_all_statements_has_no_data_of_the_user(is_pooled, tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    url, backup = new_database(), str(tmp_path / "backup.db")
    [(database,)] = sql(url, "SELECT current_database()")
    for setting in ("log_statement = 'all'", "log_parameter_max_length = 0"):
        sql(url, f"ALTER DATABASE {database} SET {setting}")
    with ExitStack() as stack:
        log = stack.enter_context((server() / "log").open(errors="replace"))
        log.read()
        url = stack.enter_context(pgbouncer(url, pool_size=5)) if is_pooled else url
        use_queues(url)
        run_real(use_worker, store=url)
        assert command(["backup", backup, "--store", url]) == 0
        assert command(["restore", backup, "--replace", "--store", url]) == 0
        statements = log.read()
    assert "INSERT INTO zmqcluster_messages" in statements and "INSERT INTO zmqcluster_state" in statements
    assert [form for form in FORMS if form in statements] == []
