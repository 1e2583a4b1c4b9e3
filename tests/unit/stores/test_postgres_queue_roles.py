"""The tables of stored queues, for roles that were set up for release 0.6."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.postgres_server import WITHIN_S, new_database, new_role, sql
from tests.support.running import run_real
from tests.support.stores.either_store import remove_stored_queues
from tests.unit.stores.test_postgres_migrations import add_once, psql
from tests.unit.stores.test_postgres_stages import ask
from zmqcluster.__main__ import main as command
from zmqcluster.stores.postgres.store import PostgresStore

GRANTS_OF_0_6 = """
GRANT SELECT, INSERT, UPDATE, DELETE ON zmqcluster_state, zmqcluster_rows, zmqcluster_mail, zmqcluster_stage TO {0};
GRANT SELECT, INSERT ON zmqcluster_store TO {0};
"""


@pytest.fixture
def url() -> str:
    made = new_database()
    ask(made, PostgresStore.identity)
    return made


def role_of_0_6(url: str) -> tuple[str, str]:
    role, roles_url = new_role(url)
    sql(url, GRANTS_OF_0_6.format(role))
    return role, roles_url


async def pass_message() -> str:
    handled: asyncio.Queue[zc.Message[str]] = asyncio.Queue()
    async with zc.AsyncBus("docs") as bus, asyncio.timeout(WITHIN_S):
        await bus.enqueue("new", "report", timeout_s=None)
        await bus.consume("new", handled.put, queue="workers")
        return (await handled.get()).value


def test_a_role_that_may_not_migrate_enqueues_after_the_script(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    remove_stored_queues(url)
    _, as_app = role_of_0_6(url)
    assert run_real(add_once, store=as_app) == 1
    with pytest.raises(zc.ConfigError, match=r"upgrade --sql.*was not stored"):
        run_real(pass_message, store=as_app)
    assert command(["upgrade", "--sql", "--store", as_app]) == 0
    psql(url, capsys.readouterr().out)
    assert run_real(pass_message, store=as_app) == "report"


def test_durable_workers_need_no_rights_on_the_queues(url: str, caplog: pytest.LogCaptureFixture) -> None:
    _, as_app = role_of_0_6(url)
    assert run_real(add_once, store=as_app) == 1
    assert not caplog.text
    with pytest.raises(zc.ConfigError, match="permission denied for table zmqcluster_queues"):
        run_real(pass_message, store=as_app)


def test_a_role_from_which_states_are_hidden_sees_no_messages(url: str) -> None:
    remove_stored_queues(url)
    app, as_app = role_of_0_6(url)
    _, as_visitor = role_of_0_6(url)
    sql(url, "ALTER TABLE zmqcluster_state ENABLE ROW LEVEL SECURITY")
    sql(url, f'CREATE POLICY "all rows" ON zmqcluster_state TO {app} USING (true)')
    sql(url, "CREATE POLICY news ON zmqcluster_state FOR SELECT USING (kind = 'news')")
    for _ in range(2):  # the second time as after the restore of an older dump
        sql(url, "UPDATE zmqcluster_store SET migrations = 6")
        ask(url, PostgresStore.migrate)
    assert run_real(add_once, store=as_app) == 1
    assert run_real(pass_message, store=as_app) == "report"
    assert sql(as_visitor, "SELECT * FROM zmqcluster_messages") == []
