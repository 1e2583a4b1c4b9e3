"""Three etcd-servers on loopback, which a test can kill, freeze and start again."""

from __future__ import annotations

import contextlib
import itertools
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.http_body import http_body
from tests.support.node_process import free_port

STARTED_WITHIN_S = 30.0
PROGRAM = shutil.which("etcd")

needs_etcd = pytest.mark.skipif(PROGRAM is None, reason="no etcd-server is installed: apt-get install etcd-server")


class PortTaken(Exception):
    """Another program has bound the port of a server since it was found free."""


class Member:
    """One etcd-server, with its data in ``folder``."""

    def __init__(self, name: str, folder: Path) -> None:
        self.name = name
        self.endpoint, self.peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        self._folder = folder / name
        self._log = folder / f"{name}.log"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, cluster: str) -> None:
        assert PROGRAM
        urls = {
            "listen-client-urls": self.endpoint,
            "advertise-client-urls": self.endpoint,
            "listen-peer-urls": self.peer,
            "initial-advertise-peer-urls": self.peer,
        }
        options = {"name": self.name, "data-dir": self._folder, "initial-cluster": cluster, **urls}
        command = [PROGRAM, *(f"--{name}={value}" for name, value in options.items())]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env={})

    def kill(self) -> None:
        """Kill the server. ``start`` restarts it with its data."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def freeze(self) -> None:
        """Stop the server: its port accepts connections, and nobody answers."""
        assert self._process
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        assert self._process
        self._process.send_signal(signal.SIGCONT)

    def is_healthy(self) -> bool:
        with contextlib.suppress(OSError):
            return b"true" in http_body(f"{self.endpoint}/health", timeout=2.0)
        return False

    def said(self) -> str:
        return self._log.read_text()[-3000:]


class EtcdCluster:
    """The servers of one test or module."""

    def __init__(self, folder: Path, count: int = 3) -> None:
        self.members = [Member(f"etcd-{number}", folder) for number in range(count)]
        self._initial = ",".join(f"{member.name}={member.peer}" for member in self.members)

    @property
    def endpoints(self) -> list[str]:
        return [member.endpoint for member in self.members]

    def start(self, *members: Member) -> None:
        """Start ``members``, by default all, and wait until they have a leader. Raises PortTaken."""
        chosen = members or tuple(self.members)
        for member in chosen:
            member.start(self._initial)
        deadline_s = time.monotonic() + STARTED_WITHIN_S
        for member in chosen:
            while not member.is_healthy():
                if "bind: address already in use" in member.said():
                    raise PortTaken(member.name)
                assert time.monotonic() < deadline_s, member.said()
                time.sleep(0.05)

    def close(self) -> None:
        for member in self.members:
            member.kill()


@contextlib.contextmanager
def running_etcd(folder: Path, count: int = 3) -> Iterator[EtcdCluster]:
    """Run etcd-servers for a block."""
    cluster = _started(folder, count)
    try:
        yield cluster
    finally:
        cluster.close()


def _started(folder: Path, count: int) -> EtcdCluster:
    for attempt in itertools.count():
        own_folder = folder / f"attempt-{attempt}"
        own_folder.mkdir()
        cluster = EtcdCluster(own_folder, count)
        try:
            cluster.start()
            return cluster
        except BaseException as problem:
            cluster.close()
            if not isinstance(problem, PortTaken):
                raise
    raise AssertionError("there is always another attempt")
