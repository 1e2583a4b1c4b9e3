"""Three nodes on PostgreSQL keep the rate of a provider through ``kill -9``.

The provider allows 20 % more than the rate. That is also the limit's ``running``: only a holder can be between the
beginning of its try and its arrival, so no delay on a busy machine can cause a 429.
"""

import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.upgrade.test_upgrade_expiry import until
from tests.support.cookie import COOKIE
from tests.support.durable.limit_node import PERIOD_S, RATE
from tests.support.node_process import ROOT, free_name
from tests.support.postgres_server import new_database

pytestmark = pytest.mark.cluster

JOBS_COUNT, ALLOWED, ANSWER_S = 3 * RATE, RATE * 6 // 5, 0.1


class Provider(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.requests: list[tuple[float, str, int]] = []
        self._lock = threading.Lock()

    def admit(self, path: str) -> int:
        with self._lock:
            now_s = time.monotonic()
            status = 200 if sum(now_s - each[0] < PERIOD_S for each in self.requests) < ALLOWED else 429
            self.requests.append((now_s, path, status))
        return status


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        status = self.server.admit(self.path)
        time.sleep(ANSWER_S)
        with suppress(ConnectionError):  # its node was killed
            self.send_response_only(status)
            self.end_headers()


@pytest.fixture
def provider() -> Iterator[Provider]:
    with Provider() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        yield server
        server.shutdown()


class Nodes(ExitStack):
    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.names, self._store = [free_name(each) for each in "abc"], new_database()
        self._environment = os.environ | {"ZMQCLUSTER_COOKIE": COOKIE, "ZMQCLUSTER_RUN_DIR": str(folder / "run")}
        self._processes: dict[str, Any] = {}

    def start(self, *names: str) -> None:
        program = [sys.executable, "-c", "from tests.support.durable.limit_node import main; main()"]
        pipe = subprocess.PIPE
        for name in names:
            command = [*program, self._store, name, *(each for each in self.names if each != name)]
            process = subprocess.Popen(command, cwd=ROOT, env=self._environment, stdin=pipe, stdout=pipe, text=True)
            self._processes[name] = self.enter_context(process)
            self.callback(process.kill)
        for name in names:
            until(lambda name=name: self.ask(name, "peers") == 2)
            assert self.ask(name, "start_tree") is None

    def ask(self, name: str, *request: object) -> Any:
        print(json.dumps(request), file=self._processes[name].stdin, flush=True)
        return json.loads(self._processes[name].stdout.readline())

    def kill(self, *, has_limit: bool) -> str:
        found: list[str] = []
        until(lambda: found.extend(each for each in self.names if self.ask(each, "has_limit") == has_limit) or found)
        self._processes[found[0]].kill()
        self._processes[found[0]].wait()
        return found[0]


def test_provider_never_answers_429_and_every_job_ends(provider: Provider, tmp_path: Path) -> None:
    with Nodes(tmp_path) as nodes:
        nodes.start(*nodes.names)
        assert nodes.ask(nodes.names[0], "start_jobs", JOBS_COUNT, provider.server_port) is None
        until(lambda: len(provider.requests) >= RATE)
        nodes.start(nodes.kill(has_limit=True))
        until(lambda: len(provider.requests) >= 2 * RATE)
        survivor = min({*nodes.names} - {nodes.kill(has_limit=False)})
        until(lambda: len(provider.requests) >= JOBS_COUNT)
        assert {status for _, _, status in provider.requests} == {200}
        until(lambda: nodes.ask(survivor, "jobs") == [] and nodes.ask(survivor, "permits") == 0)
    assert {each[1:] for each in provider.requests} == {(f"/{number}", 200) for number in range(JOBS_COUNT)}
