"""The document service of examples/documents, as its one command starts it."""

import json
import os
import shutil
import signal
import socket
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.command_line.launcher import Up, living, up
from tests.support.logged_program import WITHIN_S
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
        for program in [*EXAMPLE.glob("*.py"), EXAMPLE / "Procfile"]:
            shutil.copy(program, name)
        yield Path(name)


@contextmanager
def service_until_killed(folder: Path) -> Iterator[Up]:
    """The end of the block sends SIGKILL to each program."""
    with up(folder, "--scale", "worker=3", UVICORN_UDS="front.socket", ZMQCLUSTER_RUN_DIR=str(folder)) as service:
        service.expect("Uvicorn running")
        yield service
        service.process.send_signal(signal.SIGSTOP)  # so that it restarts nothing
        for pid in living(service.pids()):
            os.kill(pid, signal.SIGKILL)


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
    assert sum(len(each.read_text(encoding="utf-8").splitlines()) for each in programs) < 45


@pytest.mark.always
def test_kill_of_every_program_loses_no_document(folder: Path) -> None:
    """At the kill three documents are running, and three are waiting, of which one has just been accepted."""
    (folder / "model.py").write_text(STUCK_MODEL, encoding="utf-8")
    with service_until_killed(folder) as service:
        ids = [submit(folder) for _ in range(5)]
        service.expect("(?s)(the model is stuck.*){3}")
        assert len(living(service.pids())) == 5
        ids.append(submit(folder))

    shutil.copy(EXAMPLE / "model.py", folder)
    with service_until_killed(folder) as service:
        for each in ids:
            service.expect(f"documents.done {each}")
        assert service.stop() == 0
        assert living(service.pids()) == []
        assert "Traceback" not in service.output()

    with closing(sqlite3.connect(folder / "audit.db")) as audit:
        events = audit.execute("SELECT * FROM events ORDER BY rowid").fetchall()
    assert events[:6] == [("documents.new", each, "hello") for each in ids]
    assert sorted(events[6:]) == [("documents.done", each, "1 words") for each in sorted(ids)]
