"""OS processes of ``chat_program``, and commands. They connect over tcp, unless they share a run directory."""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from typing import Any

from tests.support.cookie import COOKIE
from tests.support.node_process import ROOT

WITHIN_S = 60.0


class ChatSite:
    """``python`` is always the command that starts an interpreter, of some release or on some host."""

    def __init__(self, folder: str, nodes: Sequence[str], over_ipc: bool) -> None:
        self.folder, self.nodes = folder, nodes
        self._shared_run_dir = mkdtemp(dir=folder) if over_ipc else None
        self.processes: dict[str, subprocess.Popen[str]] = {}

    def spawn(self, name: str, python: Sequence[str], *arguments: str) -> subprocess.Popen[str]:
        run_dir = self._shared_run_dir or mkdtemp(dir=self.folder)
        environment = os.environ | {"ZMQCLUSTER_RUN_DIR": run_dir, "ZMQCLUSTER_COOKIE": COOKIE}
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        command = [*python, "-u", "-m", *arguments]
        self.processes[name] = subprocess.Popen(command, cwd=self.folder, env=environment, text=True, **pipes)
        return self.processes[name]

    def start(self, name: str, python: Sequence[str]) -> None:
        """Start one of ``nodes``, or else the client of the user ``name``."""
        role = "node" if name in self.nodes else "client"
        self.spawn(name, python, "tests.support.bus.chat_program", role, name, *self.nodes)

    def stop(self, name: str) -> None:
        self.processes[name].terminate()
        self._output(name)

    def command(self, python: Sequence[str], *arguments: str, code: int = 0) -> str:
        process = self.spawn("command", python, "zmqcluster", *arguments)
        output = self._output("command")
        assert process.returncode == code, output
        return output

    def answering(self, python: Sequence[str], node: str) -> list[str]:
        """Return the members that ``ls`` lists and that have answered it."""
        rows = [line.split() for line in self.command(python, "ls", node).splitlines()[1:]]
        return [row[0] for row in rows if row[2] != "hidden" and row[4].isdigit()]

    def ask(self, user: str, request: str) -> Any:
        process = self.processes[user]
        assert process.stdout
        print(request, file=process.stdin, flush=True)
        return json.loads(process.stdout.readline())

    def expect(self, user: str, request: str, expected: Any) -> None:
        until_s = time.monotonic() + WITHIN_S
        while (found := self.ask(user, request)) != expected:
            assert time.monotonic() < until_s, f"{request} of {user}: {found}, not {expected}"
            time.sleep(0.05)

    def wait_for_mesh(self, users: Sequence[str]) -> list[str]:
        """Return the names of all members, once each client has all others as peers."""
        names = {user: self.ask(user, "name") for user in users}
        members = sorted([*names.values(), *(each for each in self.nodes if each in self.processes)])
        for user, name in names.items():
            self.expect(user, "peers", [each for each in members if each != name])
        return members

    def _output(self, name: str) -> str:
        output, _ = self.processes[name].communicate(timeout=WITHIN_S)
        del self.processes[name]
        return output


@contextmanager
def chat_site(nodes: Sequence[str], *, over_ipc: bool = False) -> Iterator[ChatSite]:
    with TemporaryDirectory(dir="/tmp") as folder:  # a short path, as sockets need
        Path(folder, "tests").symlink_to(ROOT / "tests")  # in ROOT, an earlier release would import this one
        site = ChatSite(folder, nodes, over_ipc)
        try:
            yield site
        finally:
            for process in site.processes.values():
                process.kill()
                process.communicate()
