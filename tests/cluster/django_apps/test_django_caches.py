"""Django's caches, language and time zone on a node. The cases are in tests/support/django_apps/cache_program.py."""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.postgres_server import new_database
from tests.support.readme import ROOT
from tests.support.stores.redis_server import START_S_MAX, redis_server

pytestmark = pytest.mark.cluster

EVERYWHERE = ["each_gets_its_own_answers", "locale_stays_in_its_unit", "cache_is_what_a_view_has"]
IN_THREADS = [*EVERYWHERE, "tasks_leave_nothing_behind", "handler_connects_once_and_closes"]


@pytest.fixture
def memcached() -> Iterator[str]:
    """The socket of a new server."""
    pytest.importorskip("pymemcache")
    if shutil.which("memcached") is None:
        pytest.skip("memcached is not installed")
    with tempfile.TemporaryDirectory(prefix="memcached") as folder:  # tmp_path is too long for a socket
        path = f"{folder}/socket"
        with subprocess.Popen(["memcached", "-u", "root", "-t", "1", "-s", path]) as server:  # only root heeds -u
            try:
                end_s = time.monotonic() + START_S_MAX
                while not accepts(path):
                    assert server.poll() is None and time.monotonic() < end_s, "memcached does not start"
                    time.sleep(0.01)
                yield path
            finally:
                server.kill()


def accepts(path: str) -> bool:
    with socket.socket(socket.AF_UNIX) as client:
        return client.connect_ex(path) == 0


@pytest.mark.parametrize(
    ("host", "database", "cases"),
    [
        pytest.param(
            "runnode",
            "postgresql",
            [*IN_THREADS, "forked_child_connects_anew", "changed_asgiref_is_reported"],
            marks=pytest.mark.always,
        ),
        ("run", "sqlite", [*IN_THREADS, "nested_loop_is_refused", "overridden_settings_apply"]),
        ("background", "postgresql", EVERYWHERE),
        ("async_to_sync", "sqlite", ["calls_run_in_the_outer_thread"]),
        ("simulation", "sqlite", EVERYWHERE),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_nothing_leaks_between_units_of_work(
    host: str, database: str, cases: list[str], memcached: str, tmp_path: Path
) -> None:
    redis = redis_server("yes")
    servers = [new_database() if database == "postgresql" else "", memcached, f"unix://{redis.socket}?db={next(redis.numbers)}"]
    command = [sys.executable, "-W", "error", "-c", "from tests.support.django_apps.cache_program import run; run()"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "ZMQCLUSTER_RUN_DIR": str(tmp_path)}
    ran = subprocess.run(
        [*command, *servers, host, *cases], cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=100
    )
    passed = [line for line in ran.stdout.splitlines() if line in cases]  # runnode prints too
    assert (ran.returncode, passed) == (0, cases), ran.stderr
    assert "Warning:" not in ran.stderr and "Exception ignored" not in ran.stderr, ran.stderr
