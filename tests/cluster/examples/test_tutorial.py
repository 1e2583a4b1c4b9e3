"""docs/workers/tutorial.md works as it is written: with real nodes, FastAPI, uvicorn, curl and PostgreSQL.

A listing whose first line is ``# name`` is saved as that file. A ``console`` block is typed into a shell, and must
print the lines that it shows; ``...`` stands for any text. Its first line may name a terminal, or machines.

Two things differ from the page: the machines are loopback addresses with a folder each, and the test does the work of
systemd, from the page's unit files.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import postgres_server
from tests.support.node_process import free_port
from tests.support.platforms import needs_loopback_network
from tests.support.readme import ROOT

pytestmark = [
    pytest.mark.cluster,
    needs_loopback_network,
    pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed"),
]

BLOCK = re.compile(r"^```(\w+).*\n(?:# (.*)\n)?((?s:.*?))^```$", re.MULTILINE)
PID = re.compile(r"\b(471\d)\b")
STARTED = {"finance": "... listens at ...", "finance-web": "... Uvicorn running on ..."}  # what each service logs
WITHIN_S = 60.0


class Program:
    """A command that keeps running, with its output in a file."""

    def __init__(self, command: str, folder: Path, environment: dict[str, str]) -> None:
        descriptor, name = tempfile.mkstemp(".log", dir=folder)
        self.log = Path(name)
        self.process = subprocess.Popen(
            ["sh", "-c", f"exec env {command}"], cwd=folder, env=environment, stdout=descriptor, stderr=descriptor
        )
        os.close(descriptor)

    def wait_for(self, line: str) -> None:
        deadline_s = time.monotonic() + WITHIN_S
        while not re.search(pattern(line), self.log.read_text(), re.MULTILINE):
            assert self.process.poll() is None and time.monotonic() < deadline_s, f"no {line}:\n{self.log.read_text()}"
            time.sleep(0.02)

    def stop(self, number: signal.Signals) -> None:
        self.process.send_signal(number)
        assert self.process.wait(WITHIN_S) in (0, -number), self.log.read_text()
        assert "Traceback" not in self.log.read_text()


def pattern(shown: str) -> str:
    """Return a regular expression for lines of output. Each PID is a group, named after the one that the page shows."""
    lines = (" +".join(map(re.escape, line.split())).replace(r"\.\.\.", ".*") for line in shown.splitlines())
    return PID.sub(r"(?P<pid\1>\\d+)", "(?s:.*)".join(f"^{line}$" for line in lines))


class Reader:
    """Does what the page says, in ``root``."""

    def __init__(self, root: Path, hosts: str) -> None:
        self.root, self.hosts, self.project = root, hosts, root / "finance"
        self.terminals: dict[str, Program] = {}
        self.started: list[Program] = []
        self.pids: dict[str, str] = {}
        self.server_files: dict[str, str] = {}
        self.project.mkdir()
        (root / "zmqcluster").write_text(f'#!/bin/sh\nexec {sys.executable} -m zmqcluster "$@"\n')  # pip would write it
        (root / "zmqcluster").chmod(0o700)
        database = postgres_server.server()
        programs = (root, Path(sys.executable).parent, Path(str(postgres_server.postgres_program("initdb"))).parent)
        self.environment = {
            "PATH": os.pathsep.join([*map(str, programs), os.environ["PATH"]]),
            "HOME": str(root),
            "PYTHONPATH": str(ROOT),
            "ZMQCLUSTER_RUN_DIR": str(root / "run"),
            "PGHOST": str(database),
            "PGUSER": "test",
        }

    def follow(self, language: str, place: str, text: str) -> None:
        if language == "sh":  # the installation
            assert "pip install" in text
        elif language != "console" and place.startswith("/"):
            self.server_files[place] = text
        elif language != "console":
            (self.project / place).write_text(text)
        elif text == "^C\n":
            self.terminals.pop(place).stop(signal.SIGINT)
        else:
            for command, shown in re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", text, re.MULTILINE):
                if place.startswith("Terminal"):
                    self.start_in_terminal(place, command, shown)
                elif place:
                    self.systemctl(re.findall(r"127[\d.]+", place), command)
                else:
                    self.run(command, shown)

    def run(self, command: str, shown: str) -> None:
        """Run a command to its end. ``ls`` and ``states`` are repeated: what they show takes a moment to happen."""
        command, deadline_s = PID.sub(lambda pid: self.pids[f"pid{pid[1]}"], command), time.monotonic() + WITHIN_S
        while True:
            ran = subprocess.run(
                command, shell=True, cwd=self.project, env=self.environment, capture_output=True, text=True
            )
            found = re.search(pattern(shown), ran.stdout, re.MULTILINE)
            if found or not re.match("zmqcluster (ls|states)", command) or time.monotonic() > deadline_s:
                break
        assert found and ran.returncode == 0, f"$ {command}\n{ran.stdout}{ran.stderr}"
        self.pids |= found.groupdict()

    def start_in_terminal(self, name: str, command: str, shown: str) -> None:
        if name in self.terminals:
            assert self.terminals[name].process.poll() is not None, f"{name} is not free"
        self.terminals[name] = Program(command, self.project, self.environment)
        self.started.append(self.terminals[name])
        for line in shown.splitlines():
            self.terminals[name].wait_for(line)

    def systemctl(self, machines: list[str], command: str) -> None:
        """Start or restart the services on one machine after the other, and wait until its node has joined."""
        action, _, services = command.partition(" finance ")
        assert action in ("sudo systemctl enable --now", "sudo systemctl restart") and services == "finance-web"
        for machine in machines:
            if "restart" in action:
                for service in reversed(STARTED):
                    self.terminals[f"{service} on {machine}"].stop(signal.SIGTERM)
            for service in STARTED:
                self.start_service(service, machine)
        self.run(f"zmqcluster ls finance@{machines[0]}", f"finance@{machines[1]} up ...")

    def start_service(self, service: str, machine: str) -> None:
        unit = dict(re.findall(r"(\w+)=(.*)", self.server_files[f"/etc/systemd/system/{service}.service"]))
        folder = self.root / machine
        folder.mkdir(exist_ok=True)
        for name in ("finance.py", "web.py", "cookie"):
            shutil.copy(self.project / name, folder)
        (folder / "zmqcluster.toml").write_text(self.server_files[f"{unit['WorkingDirectory']}/zmqcluster.toml"])
        variables = self.server_files[unit["EnvironmentFile"]].replace(f"{self.hosts}5", machine)
        environment = {**self.environment, **dict(re.findall(r"(\w+)=(.*)", variables))}
        environment["ZMQCLUSTER_RUN_DIR"] = str(folder / "run")  # so the machines meet over TCP
        command = unit["ExecStart"].removeprefix(f"{unit['WorkingDirectory']}/.venv/bin/")
        program = self.terminals[f"{service} on {machine}"] = Program(command, folder, environment)
        self.started.append(program)
        program.wait_for(STARTED[service])


@pytest.fixture
def reader() -> Iterator[Reader]:
    with tempfile.TemporaryDirectory(prefix="zc-") as folder:  # the paths of pytest are too long for sockets
        reader = Reader(Path(folder), f"127.{os.getpid() % 250 + 1}.{os.getpid() // 250 % 250}.")
        yield reader
        for program in reader.started:
            program.process.kill()
            program.process.wait()


@pytest.mark.timeout(600)
def test_tutorial_works_from_its_text(reader: Reader) -> None:
    page = (ROOT / "docs/workers/tutorial.md").read_text(encoding="utf-8")
    page = page.replace("@10.0.0.9/", "@/")  # the server that PGHOST names
    page = page.replace("10.0.0.", reader.hosts).replace("8000", str(free_port()))
    blocks = BLOCK.findall(page)
    assert len(blocks) == page.count("```") // 2
    for language, place, text in blocks:
        reader.follow(language, place, text)
