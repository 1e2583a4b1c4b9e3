"""``enqueue.using`` in real processes: with Django, and while web processes and nodes get kill -9."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.django_apps.signups.workers import KIND
from tests.support.node_process import free_name
from tests.support.postgres_server import new_database, sql
from tests.support.readme import ROOT
from zmqcluster.durable.state.state_format import decode_state

pytestmark = pytest.mark.cluster

TABLES = "CREATE SEQUENCE numbers; CREATE TABLE users (id int, pid text DEFAULT current_setting('application_name'))"
FULL_SIZE = pytest.param(10_000, 6, marks=[pytest.mark.soak, pytest.mark.timeout(600)])


class Site:
    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.url, self._stack = new_database(), stack
        sql(self.url, TABLES)
        own = {"STORE": self.url, "RUN_DIR": str(folder), "COOKIE": "of the test of enqueue.using alone"}
        self._environment = os.environ | {f"ZMQCLUSTER_{name}": value for name, value in own.items()}
        self.nodes = [self.start_node(), self.start_node()]
        self._server = self._start("tests.support.django_apps.signups.web")

    def _start(self, *arguments: str) -> subprocess.Popen[str]:
        command, pipe = [sys.executable, "-m", *arguments], subprocess.PIPE
        process = subprocess.Popen(
            command, stdin=pipe, stdout=pipe, text=True, cwd=ROOT, env=self._environment, process_group=0
        )
        self._stack.enter_context(process)
        self._stack.callback(os.killpg, process.pid, signal.SIGKILL)
        return process

    def start_node(self) -> int:
        name = free_name(f"node{time.monotonic_ns()}")
        app = "tests.support.django_apps.signups.workers:mailers"
        return self._start("zmqcluster", "node", name, "--local", "--app", app).pid

    def fork(self, library: int) -> int:
        """Return the pid of a new web process when it has committed."""
        print(library, file=self._server.stdin, flush=True)
        pid = int(self._server.stdout.readline())
        wait_until(lambda: sql(self.url, f"SELECT 1 FROM users WHERE pid = '{pid}' LIMIT 1"))
        return pid

    def count_transactions(self) -> int:
        return sql(self.url, "SELECT last_value FROM numbers")[0][0]

    def welcomed(self) -> list[int]:
        states = sql(self.url, f"SELECT state FROM zmqcluster_state WHERE kind = '{KIND}'")
        return sorted(user for (state,) in states for user in decode_state(state)["seen"])

    def work(self, count: int) -> None:
        """Wait until there were ``count`` transactions, and the nodes have made progress."""
        before = self.welcomed()
        wait_until(lambda: self.count_transactions() >= count and self.welcomed() != before)


def wait_until(is_done: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + 60
    while not is_done():
        assert time.monotonic() < deadline_s
        time.sleep(0.2)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(stack, tmp_path)


@pytest.mark.parametrize(("count", "rounds_count"), [(300, 1), FULL_SIZE])
def test_exactly_the_committed_transactions_take_effect(site: Site, count: int, rounds_count: int) -> None:
    web = [site.fork(library) for library in range(3)]
    for number in range(rounds_count):
        site.work(count * (number + 1) // (rounds_count + 1))
        os.kill(site.nodes.pop(0), signal.SIGKILL)
        os.kill(web.pop(0), signal.SIGKILL)
        site.nodes.append(site.start_node())
        web.append(site.fork(number % 3))
    site.work(count)
    for pid in web:
        os.kill(pid, signal.SIGKILL)
    sessions = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND application_name ~ '^[0-9]+$'"
    wait_until(lambda: not sql(site.url, sessions) and not sql(site.url, "SELECT 1 FROM zmqcluster_mail"))

    users = [user for (user,) in sql(site.url, "SELECT id FROM users ORDER BY id")]
    assert site.welcomed() == users
    assert 0 <= site.count_transactions() // 2 - len(users) <= rounds_count + 3  # one for each kill
    print(f"{site.count_transactions()} transactions, {len(users)} committed")


@pytest.mark.parametrize("cases", ["django_cases", pytest.param("django_task_cases", marks=pytest.mark.always)])
def test_django(tmp_path: Path, cases: str) -> None:
    environment = os.environ | {"URLS": f"{new_database()} {new_database()}", "ZMQCLUSTER_RUN_DIR": str(tmp_path)}
    file = f"tests/support/django_apps/signups/{cases}.py"
    command = [sys.executable, "-m", "pytest", "--noconftest", "--tb=short", file]
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
