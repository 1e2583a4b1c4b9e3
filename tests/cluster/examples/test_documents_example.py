"""The document service of examples/documents, as its one command starts it."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.logged_program import WITHIN_S, Program
from tests.support.readme import ROOT

pytestmark = pytest.mark.cluster

EXAMPLE = ROOT / "examples/documents"
STUCK_MODEL = """
import threading

def summarize(text):
    print("the model is stuck", flush=True)
    threading.Event().wait()
"""


@pytest.fixture
def folder() -> Iterator[Path]:
    pytest.importorskip("fastapi")
    with tempfile.TemporaryDirectory(prefix="zc-") as name:  # the paths of pytest are too long for sockets
        for program in EXAMPLE.glob("*.py"):
            shutil.copy(program, name)
        yield Path(name)


def pids_of_session(leader: int) -> list[int]:
    found = []
    for pid in map(int, subprocess.check_output(["ps", "-A", "-o", "pid="]).split()):
        with suppress(ProcessLookupError):
            if os.getsid(pid) == leader:
                found.append(pid)
    return found


@contextmanager
def service_until_killed(folder: Path) -> Iterator[Program]:
    """The end of the block sends SIGKILL to start.py, and to each program that it has started."""
    command = [sys.executable, "start.py", "--uds", "front.socket"]
    environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": str(folder)}
    service = Program(command, folder, environment, folder / "log", enter=os.setsid)
    try:
        service.expect("Uvicorn running")
        yield service
    finally:
        for pid in pids_of_session(service.process.pid):
            os.kill(pid, signal.SIGKILL)
        service.process.wait()


def submit(folder: Path) -> str:
    with closing(HTTPConnection("front")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(WITHIN_S)
        connection.sock.connect(str(folder / "front.socket"))
        connection.request("POST", "/documents?text=hello")
        response = connection.getresponse()
        assert response.status == 202
        return json.load(response)


def test_programs_are_short() -> None:
    programs = [each for each in EXAMPLE.glob("*.py") if each.name != "model.py"]
    assert sum(len(each.read_text(encoding="utf-8").splitlines()) for each in programs) < 60


@pytest.mark.always
def test_kill_of_every_program_loses_no_document(folder: Path) -> None:
    """At the kill three documents are running, and three are waiting, of which one has just been accepted."""
    (folder / "model.py").write_text(STUCK_MODEL, encoding="utf-8")
    with service_until_killed(folder) as service:
        ids = [submit(folder) for _ in range(5)]
        service.expect("(?s)(the model is stuck.*){3}")
        assert len(pids_of_session(service.process.pid)) == 6
        ids.append(submit(folder))

    shutil.copy(EXAMPLE / "model.py", folder)
    with service_until_killed(folder) as service:
        for each in ids:
            service.expect(f"documents.done {each}")
        assert service.stop() == 0
        assert pids_of_session(service.process.pid) == []
        assert "Traceback" not in service.output()

    with closing(sqlite3.connect(folder / "audit.db")) as audit:
        events = audit.execute("SELECT * FROM events ORDER BY rowid").fetchall()
    assert events[:6] == [("documents.new", each, "hello") for each in ids]
    assert sorted(events[6:]) == [("documents.done", each, "1 words") for each in sorted(ids)]
