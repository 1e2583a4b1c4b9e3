"""The view ``zmqcluster_index`` on PostgreSQL."""

import json
import re
import subprocess
from decimal import Decimal
from pathlib import Path

import psycopg
import pytest

from tests.support.postgres_server import new_database, new_role, sql
from tests.support.stores.either_store import remove_stored_queues
from tests.support.stores.released_schema import OF_0_2
from tests.unit.stores.test_postgres_indexes import change, save
from tests.unit.stores.test_postgres_migrations import program, psql
from tests.unit.stores.test_postgres_stages import ask
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.row_store import RowChange, RowWrites
from zmqcluster.stores.store import Key

GUIDE = Path(__file__).parents[3] / "docs/reference/operation-rules.md"
NAME, AMOUNT = "é" * 300, "12345678901234567890.123456789010"
COLUMNS = rb'{"amount": %b, "note": "\u0000 \\u0000 \\\u0000"}' % AMOUNT.encode()
KINDS = "SELECT kind FROM zmqcluster_index ORDER BY kind"


def fill(url: str) -> str:
    indexed = change(NAME, {"i": {b"k": COLUMNS}, "zc.own": {b"k": b"\xff"}})
    with_rows = RowChange.of(indexed, RowWrites(1, 1, written=[("i", b"k", b"\xff")]))
    assert ask(url, save(with_rows, indexed._replace(key=Key("orders", "a")))) == [True, True]
    return url


def test_view_has_exact_values_of_complete_indexes() -> None:
    url = fill(new_database())
    report = """SELECT index_name, key, (columns ->> 'amount')::numeric, columns ->> 'note' FROM zmqcluster_index
        WHERE columns ? 'amount' AND kind = 'k' AND index_name = 'i'"""
    building, complete = (json.dumps({"indexes": {"i": {"status": each}}}) for each in ("building", "complete"))
    ask(url, lambda store: store.write_catalog("k", None, building))
    assert sql(url, KINDS) == [("orders",)]
    ask(url, lambda store: store.write_catalog("k", building, complete))
    assert sql(url, report) == [("i", NAME, Decimal(AMOUNT), "\ufffd \\u0000 \\\ufffd")]
    assert re.search(r"Index Cond: [^\"]*collection = 'i'", str(sql(url, f"EXPLAIN {report}")))
    with pytest.raises(psycopg.Error, match="cannot delete from view"):
        sql(url, "DELETE FROM zmqcluster_index")


def test_role_for_reports_sees_what_the_guide_grants_it() -> None:
    url = fill(new_database())
    role, as_role = new_role(url)
    grant, policy = re.findall(r"```text\n([^`]*TO reports[^`]*)```", GUIDE.read_text())
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        sql(as_role, KINDS)
    sql(url, grant.replace("reports", role))
    assert sql(as_role, KINDS) == [("k",), ("orders",)]
    sql(url, policy.replace("reports", role))
    assert sql(as_role, KINDS) == [("orders",)]


def test_view_in_another_schema_survives_dumps() -> None:
    url = new_database()
    inside, dump = f"{url}&options=-csearch_path%3Dactors", [program("pg_dump"), "--clean", "--if-exists", url]
    sql(inside, f"CREATE SCHEMA actors; {OF_0_2.replace('shop', 'test')}")
    older = subprocess.check_output(dump, text=True)
    for _ in range(2):
        ask(inside, PostgresStore.migrate)
        fill(inside)
        psql(url, subprocess.check_output(dump, text=True))
        assert sql(url, "SELECT count(columns) FROM actors.zmqcluster_index") == [(2,)]
        sql(inside, "DROP FUNCTION IF EXISTS zmqcluster_index_rows, zmqcluster_upgraded CASCADE")
        remove_stored_queues(inside)
        psql(url, older)
