"""Keys, kinds, names and the texts of errors stay text in the output of every command."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.node_process import ROOT
from zmqcluster.__main__ import main

pytestmark = pytest.mark.cluster

TEXT = "[b]\x1b[2J\x9b\u202e$(id)'\"\r\nforged"
NOT_UTF_8 = "caf\udce9"  # as Python reads the Latin-1 bytes of an argument
STORE = ("--store", "state.db")
PROGRAM = f"""
import asyncio, zmqcluster as zc

TEXT, NOT_UTF_8 = {TEXT!a}, {NOT_UTF_8!a}

class Room(zc.GenServer, durable=TEXT):
    max_delivery_attempts = 1
    topic: str = ""

    @zc.call
    def put(self, topic):
        self.topic = topic
        return topic

    @zc.call
    def fail(self, _=None):
        raise ValueError(TEXT + NOT_UTF_8)

class Plain(zc.GenServer):
    def init(self):
        zc.set_label(TEXT + NOT_UTF_8)

async def main():
    rooms, name = zc.Workers(Room), TEXT + NOT_UTF_8 + "\\0"
    children = [rooms, zc.ChildSpec(name, Plain, name=name), zc.Registry(name + "2")]
    await zc.Supervisor.start_link(children, max_restarts=99)
    for key in (TEXT, "-1", "gone" + TEXT):
        await rooms[key].put(TEXT)
    await rooms[TEXT].fail.enqueue(TEXT)
    print("ready", flush=True)
    await zc.forever()

zc.run(main, name="rooms@127.0.0.1", topologies=[zc.Local()], store="state.db")
"""


@pytest.fixture(scope="module")
def folder(request):
    """The working directory of a running node. The paths of pytest may be too long for sockets."""
    temporary = tempfile.TemporaryDirectory()
    request.addfinalizer(temporary.cleanup)
    folder = Path(temporary.name)
    settings = {"PYTHONPATH": str(ROOT), "ZMQCLUSTER_RUN_DIR": str(folder), "ZMQCLUSTER_COOKIE": "secret"}
    command = [sys.executable, "-c", PROGRAM]
    with subprocess.Popen(command, env=os.environ | settings, cwd=folder, stdout=subprocess.PIPE) as node:
        try:
            assert node.stdout.readline() == b"ready\n"
            yield folder
        finally:
            node.terminate()


@pytest.fixture
def run(folder, monkeypatch, capsys):
    def run(*arguments):
        try:
            code = main(arguments)
        except SystemExit as error:  # of argparse
            code = error.code
        return code, "".join(capsys.readouterr())

    monkeypatch.chdir(folder)
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(folder))
    monkeypatch.setenv("ZMQCLUSTER_COOKIE", "secret")
    return run


@pytest.mark.parametrize(
    ("arguments", "expected_code"),
    [
        (("top", "rooms", "--once"), 0),
        (("call", f"{TEXT}/{TEXT}", "put", TEXT), 0),
        (("call", f"{TEXT}/a", "fail"), 1),
        (("call", "other/a", "put"), 2),
        (("spawn", "rooms", TEXT), 1),
        (("mail", *STORE), 0),
        (("states", TEXT, *STORE), 0),
        (("states", f"no {TEXT}", *STORE), 0),
        (("states", "rooms", "--store", TEXT + NOT_UTF_8), 2),
        (("forget", TEXT, f"gone{TEXT}", *STORE), 0),
        (("forget", TEXT, "nobody", *STORE), 1),
        (("backup", TEXT + NOT_UTF_8, *STORE), 0),
        (("restore", f"no {TEXT}", *STORE), 2),
        (("ls", "--run-dir", TEXT), 0),
        (("ping", "rooms", "--cookie-file", TEXT), 2),
        (("doctor", TEXT), 10),
        (("cookie", "gen", f"cookie {TEXT}"), 0),
        (("demo", f"no {TEXT}"), 2),
        (("config", TEXT), 2),
    ],
)
def test_output_for_a_terminal_is_escaped(run, monkeypatch, arguments, expected_code):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    code, output = run(*arguments)
    assert code == expected_code, output
    assert output.replace("\n", "").isprintable() and "\nforged" not in output and "[b]\\" in output


def test_settings_are_escaped(run, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_CLUSTER", TEXT)
    assert r"[b]\u001b[2J\u009b\u202e$(id)'" + r'"\r\nforged  ' in run("config")[1]


@pytest.mark.parametrize("is_terminal", [False, True])
def test_json_is_exact(run, monkeypatch, is_terminal):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    line = json.loads(run("states", *STORE, "--", TEXT, "-1")[1])
    assert (line["kind"], line["name"], line["state"]) == (TEXT, "-1", {"topic": TEXT})
    assert json.loads(run("mail", "--json", *STORE)[1].split("\n")[0])["arguments"] == [TEXT]
    assert json.loads(run("call", f"{TEXT}/b", "put", TEXT)[1]) == TEXT


@pytest.mark.parametrize(
    "arguments",
    [
        *((command, NOT_UTF_8, "a", *STORE) for command in ("states", "mail", "forget")),
        *((command, "rooms", NOT_UTF_8, *STORE) for command in ("states", "mail", "forget")),
        ("call", f"rooms/{NOT_UTF_8}", "put"),
        ("spawn", "rooms", NOT_UTF_8),
        ("ping", "rooms", "--cluster", NOT_UTF_8),
    ],
)
def test_name_that_is_not_utf_8_is_refused(run, arguments):
    code, output = run(*arguments)
    assert code == 2 and "UTF-8" in output and r"caf\udce9" in output
