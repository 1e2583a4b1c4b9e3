"""The example, the page and the reports of docs/workers/rows.md#indexes, on both databases."""

import re
import sqlite3
from contextlib import closing

import pytest

from tests.support.postgres_server import new_database, sql
from tests.support.readme import manual, run_python

pytestmark = pytest.mark.cluster

GUIDE = manual("workers/rows.md#indexes")
PROGRAM = """
import sys
sys.path.insert(0, sys.argv[1])
from shop import *

async def with_more_orders():
    await main()
    for number in range(10, 31):
        await orders[str(number)].place("eve", "jazz", 100)
        await orders[str(number)].pay()

zc.run(with_more_orders, store=sys.argv[2])
with zc.Background(store=sys.argv[2]) as cluster:
    print(cluster.run(orders_of, "eve", cluster.run(orders_of, "eve")["next"]))
    print(*dict(cluster.iterate(Order.by_customer.find, "ada")))
"""
PAGES = "{'orders': [{'id': '10', 'status': 'paid'}], 'next': None}\n1 3\n"


def blocks(language):
    return re.findall(rf"```{language}\n(.*?)```", GUIDE, re.DOTALL)


def sqlite(path, text):
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute(text).fetchall()


@pytest.mark.parametrize("database", ["postgresql", "sqlite"])
def test_the_guide_finds_orders_and_reports_the_revenue(database, tmp_path):
    store = new_database() if database == "postgresql" else str(tmp_path / "shop.db")
    (tmp_path / "shop.py").write_text("\n".join(blocks("python runnable")), "utf-8")
    done = run_python("-c", PROGRAM, str(tmp_path), store)
    assert (done.returncode, done.stdout) == (0, blocks("text")[0] + PAGES), done.stderr
    for_postgresql, for_sqlite = blocks("sql")
    revenue = sql(store, for_postgresql) if database == "postgresql" else sqlite(store, for_sqlite)
    assert revenue == [("opera", 13_500), ("jazz", 2_100)]
