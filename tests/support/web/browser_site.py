"""The programs of the pages on browsers in a folder, with the web servers and the node that run them."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import httpx

from tests.support.node_process import free_port
from tests.support.readme import ROOT

PAGES = ("docs/integrations/browser.md", "docs/integrations/socketio.md", "docs/reference/event-streams.md")
GUIDE = "".join((ROOT / page).read_text(encoding="utf-8") for page in PAGES)
(FOLLOW,) = re.findall(r"```javascript\n(.*?)```", GUIDE, re.DOTALL)
WITHIN_S = 40  # on a busy machine
PATHS = {"fastapi": "chats", "flask": "chats", "django_asgi": "asgi", "django_wsgi": "wsgi"}
PROJECT = """
import views
from chat import chats, cluster
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.http import StreamingHttpResponse
from django.urls import path

def naive(request, key):
    return StreamingHttpResponse(f"{int(position)}\\n" for position, _ in cluster.iterate(chats[key].lines.follow))

def own(request, key):
    async def converted():
        async for position, line in chats[key].lines.follow():
            yield position, line.upper()

    return StreamingHttpResponse(cluster.events(converted))

middleware = ["django.middleware.gzip.GZipMiddleware", "views.Unavailable"]
settings.configure(ROOT_URLCONF="project", ALLOWED_HOSTS=["*"], LOGGING_CONFIG=None, MIDDLEWARE=middleware)
urlpatterns = [path("wsgi/<key>", views.lines_wsgi), path("asgi/<key>", views.lines_asgi), path("naive/<key>", naive)]
urlpatterns.append(path("own/<key>", own))
wsgi, asgi = get_wsgi_application(), cluster.wrap(get_asgi_application())
"""
SAY = "import sys; from chat import *; cluster.run(chats['a'].say.within(40), sys.argv[1])"


class Site:
    """The files of the guide in a folder, and the processes that run them. Each has its output in NAME.log."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self.stack = folder, stack
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.ports: dict[str, int] = {}
        self.http = stack.enter_context(httpx.Client(timeout=WITHIN_S, trust_env=False))
        for name, code in re.findall(r"```python program\n# (\S+)\n(.*?)```", GUIDE, re.DOTALL):
            (folder / name).write_text(code, encoding="utf-8")
        (folder / "project.py").write_text(PROJECT, encoding="utf-8")

    def start(self, name: str, *arguments: str, fds: tuple[int, ...] = (), **settings: str) -> subprocess.Popen[bytes]:
        own = dict.fromkeys(("ZMQCLUSTER_RUN_DIR", "XDG_RUNTIME_DIR"), str(self.folder))
        with (self.folder / f"{name}.log").open("wb") as log:
            process = self.processes[name] = subprocess.Popen(
                [sys.executable, *arguments],
                env={**os.environ, "PYTHONPATH": str(ROOT), **own, **settings},
                cwd=self.folder,
                stdout=log,
                stderr=log,
                pass_fds=fds,
                start_new_session=True,
            )
        self.stack.enter_context(process)
        self.stack.callback(lambda: process.poll() is None and os.killpg(process.pid, signal.SIGKILL))
        return process

    def serve(self, name: str, command: str) -> subprocess.Popen[bytes]:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.ports[name] = listener.getsockname()[1]
            return self.start(name, "-m", *command.format(listener.fileno()).split(), fds=(listener.fileno(),))

    def start_node(self) -> None:
        command = f"-m zmqcluster node chat@127.0.0.1:{free_port()} --local --app chat:chats"
        self.start("node", *command.split(), ZMQCLUSTER_STORE="chat.db")

    def say(self, text: str) -> None:
        assert self.start("say", "-c", SAY, text).wait(WITHIN_S) == 0, self.log("say")

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(encoding="utf-8")

    def url(self, name: str, path: str = "") -> str:
        return f"http://127.0.0.1:{self.ports[name]}/{path or PATHS[name]}/a"

    def status(self, url: str) -> int:
        with self.http.stream("GET", url) as response:
            return response.status_code

    def first_lines(self, url: str, count: int, last_event_id: str = "") -> list[str]:
        """Open a tab, read from it, and close it."""
        headers = {"Last-Event-ID": last_event_id, "Accept-Encoding": "identity" if "naive" in url else "gzip"}
        with self.http.stream("GET", url, headers=headers) as response:
            lines = filter(None, response.raise_for_status().iter_lines())
            return [next(lines) for _ in range(count)]
