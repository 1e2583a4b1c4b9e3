"""Django's ORM in handlers and steps, on a real PostgreSQL.

The cases are in tests/support/django_apps/orm_program.py.
"""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.postgres_server import new_database
from tests.support.readme import ROOT, run_python

pytestmark = pytest.mark.cluster

HOLDING = ["iterator_keeps_its_connection", "atomic_block_spans_calls", "abandoned_transaction_is_rolled_back"]


@pytest.fixture(autouse=True)
def own_run_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path))


def check(database: dict[str, Any], host: str, *cases: str) -> None:
    program = "tests.support.django_apps.orm_program"
    command = [sys.executable, "-W", "error", "-m", program, new_database(), json.dumps(database)]
    ran = subprocess.run([*command, host, *cases], cwd=ROOT, capture_output=True, text=True, timeout=100)
    assert (ran.returncode, ran.stdout.split()) == (0, list(cases)), ran.stderr
    assert "Warning:" not in ran.stderr and "Exception ignored" not in ran.stderr, ran.stderr


def test_default_settings() -> None:
    cases = ["no_call_fails_after_a_failover", "handler_has_one_thread_and_few_connects", *HOLDING]
    check({}, "run", *cases, "plain_handler_is_told_the_fix", "nothing_stays_connected")


def test_persistent_connections_with_health_checks() -> None:
    cases = ["no_call_fails_after_a_failover", "slow_query_stalls_no_other", "idle_threads_keep_no_connections"]
    check({"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}, "running", *cases, *HOLDING)


def test_persistent_connections_without_health_checks() -> None:
    check({"CONN_MAX_AGE": 600}, "run", "one_call_fails_after_a_failover", "connection_serves_until_its_age")


def test_pool_that_is_smaller_than_the_number_of_threads() -> None:
    pytest.importorskip("psycopg_pool")
    check({"OPTIONS": {"pool": {"min_size": 2}}}, "run", "slow_query_stalls_no_other", *HOLDING, "pool_gets_all_back")


def test_node_in_a_web_process_leaves_the_request_alone() -> None:
    check({}, "background", "iterator_keeps_its_connection", "atomic_block_spans_calls")


def test_sqlite_keeps_one_connection_for_all_handlers() -> None:
    check({"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}, "run", "sqlite_has_one_writer")


def test_orm_works_in_virtual_time() -> None:
    check({}, "simulation", "virtual_time_allows_queries")


def test_node_without_django_imports_nothing_of_it() -> None:
    program = "import asyncio, sys, zmqcluster as zc\nasync def main(): await asyncio.to_thread(int)\nzc.run(main)\n"
    ran = run_python("-c", program + "print([name for name in ('django', 'asgiref') if name in sys.modules])")
    assert ran.stdout == "[]\n", ran.stderr
