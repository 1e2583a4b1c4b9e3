"""A fresh Django project with the files of docs/integrations/django.md, and its processes."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

from tests.support.cookie import COOKIE
from tests.support.node_process import free_port

ROOT = Path(__file__).parents[3]
WITHIN_S = 45
SERVERS = {
    "runserver": "manage.py runserver --noreload 127.0.0.1:{}",
    "gunicorn": "-m gunicorn shop.wsgi --preload --workers 2 --bind 127.0.0.1:{}",
    "uvicorn": "-m uvicorn shop.asgi:application --port {}",
}
GATE = 'while __import__("os").path.exists("gate"): time.sleep(0.01)'
SHELL = """
from shop.tasks import *
from django.tasks.exceptions import TaskResultDoesNotExist

def outcome(result_id):
    try:
        result = welcome.get_backend().get_result(result_id)
    except TaskResultDoesNotExist:
        return "unknown"
    while not result.is_finished:
        time.sleep(0.05)
        result.refresh()
    assert not result.errors, result.errors[0].traceback
    return result.return_value
"""


class Project:
    """The tutorial's task does not sleep, but runs for as long as the file ``gate`` exists."""

    def __init__(self, folder: Path, *, has_cookie: bool = False) -> None:
        self.folder, self.gate = folder, folder / "gate"
        inherited = {name: text for name, text in os.environ.items() if not name.startswith(("DJANGO", "ZMQCLUSTER"))}
        self._environment = {**inherited, "PYTHONPATH": str(ROOT), "ZMQCLUSTER_RUN_DIR": str(folder / "run")}
        if has_cookie:
            self._environment["ZMQCLUSTER_COOKIE"] = COOKIE
        self._processes: list[subprocess.Popen[bytes]] = []
        self._port = 0

    @property
    def address(self) -> str:
        return f"http://127.0.0.1:{self._port}"

    def append(self, name: str, text: str) -> None:
        with (self.folder / "shop" / name).open("a", encoding="utf-8") as file:
            print(text, file=file)

    def run(self, *arguments: str) -> str:
        command = [sys.executable, *arguments]
        return subprocess.check_output(command, cwd=self.folder, env=self._environment, text=True, timeout=WITHIN_S)

    def manage(self, *arguments: str) -> str:
        return self.run("manage.py", *arguments)

    def shell(self, code: str) -> str:
        return self.manage("shell", "--no-imports", "-c", SHELL + code).strip()

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        command = [sys.executable, *arguments]
        self._processes.append(subprocess.Popen(command, cwd=self.folder, env=self._environment, process_group=0))
        return self._processes[-1]

    def serve(self, server: str) -> None:
        self._port = free_port()
        self.start(*SERVERS[server].format(self._port).split())
        self.await_page("/nothing", "Page not found")

    def get(self, path: str) -> str:
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=WITHIN_S)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    def await_page(self, path: str, text: str) -> None:
        deadline_s, page = time.monotonic() + WITHIN_S, ""
        while text not in page[:300]:
            assert time.monotonic() < deadline_s, page
            time.sleep(0.1)
            with suppress(ConnectionRefusedError):
                page = self.get(path)

    def close(self) -> None:
        for process in self._processes:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()


@contextmanager
def tutorial_project(folder: Path, *, has_cookie: bool = False) -> Iterator[Project]:
    page = (ROOT / "docs/integrations/django.md").read_text(encoding="utf-8")
    with closing(Project(folder, has_cookie=has_cookie)) as project:
        project.run("-m", "django", "startproject", "shop", ".")
        (folder / "shop/urls.py").unlink()
        for name, code in re.findall(r"`shop/(\w+\.py)`:\n\n```[\w ]+\n(.*?)^```", page, re.S | re.M):
            project.append(name, code.replace("time.sleep(5)", GATE))
        yield project
