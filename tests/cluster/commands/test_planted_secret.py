"""A secret in a state, an argument, a header, a stored message and a database URL appears only on request."""

import base64
import secrets
import stat
import subprocess
import sys
from contextlib import ExitStack

import httpx
import pytest

from tests.support.bus.journaled_programs import wait_for
from tests.support.command_line.commands import command_host
from tests.support.node_process import ROOT, await_text, free_port
from tests.support.postgres_server import new_database

pytestmark = [pytest.mark.cluster, pytest.mark.always]

SECRET = secrets.token_hex(8)
NAME = "shop@127.0.0.1"
OF_NODES = [("ls",), ("ls", NAME, "--json"), ("top", NAME, "--once"), ("topics", "--interval", "0.1"), ("doctor",)]
DEAD_LETTERS = ("queues", "--queue", "misfit", "--list", "failed")
OF_STORE = [
    ("config",),
    ("upgrade", "--check"),
    ("limits",),
    ("mail",),
    ("indexes",),
    *(
        (*command, *form)
        for command in [("queues",), DEAD_LETTERS, ("jobs", "accounts")]
        for form in [(), ("--json",)]
    ),
    ("mail", "accounts"),
    ("jobs", "accounts", "joe"),
]
ASKING_FOR_VALUES = [
    ("states", "accounts", "ada"),
    ("queues", "--queue", "failing", "--show", "first"),
    ("mail", "accounts", "eve"),
    ("mail", "--json"),
]
WORKERS = [f"worker?kind=accounts&key={key}" for key in ("ada", "bob", "eve", "joe")]
PAGES = ["live", f"node?name={NAME}", "find?text=ada", "jobs", *WORKERS]


def lines_with_secret(text):
    """Base64 has three spellings of a text, by its offset."""
    encoded = [base64.b64encode(SECRET[start:].encode())[:16].decode() for start in range(3)]
    return [line for line in text.splitlines() if any(each in line for each in (SECRET, *encoded))]


def test_secret_appears_only_where_values_are_asked_for(tmp_path):
    store, health = new_database().replace("@", f":{SECRET}@", 1), f"127.0.0.1:{free_port()}"
    run_dir, log, spans = tmp_path / "run", tmp_path / "log", tmp_path / "spans"
    run_dir.mkdir()
    seen = {}
    with ExitStack() as stack:
        host = stack.enter_context(command_host(run_dir))
        run_dir.chmod(0o755)  # as systemd makes it
        own = {"ZMQCLUSTER_NAME": NAME, "ZMQCLUSTER_HEALTH": health, "ZMQCLUSTER_STORE": store, "PLANTED": SECRET}

        def start(*arguments, **settings):
            process = subprocess.Popen(
                [sys.executable, "-m", *map(str, arguments)],
                env=host.environment(**settings),
                cwd=ROOT,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stack.enter_context(log.open("a")),
                text=True,
                umask=0,
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        def output(*arguments, store=store):
            result = host.run(*arguments, ZMQCLUSTER_STORE=store)
            assert "usage:" not in result.err
            return result.out + result.err

        program = start("tests.support.command_line.leaky_program", spans, **own)
        dashboard = start("zmqcluster", "dashboard", "--port", free_port())
        assert program.stdout.readline() == "failed\n", log.read_text()[-5_000:]
        wait_for(lambda: "first" in output(*DEAD_LETTERS), "the dead letter")

        for command in (*OF_NODES, *OF_STORE):
            seen[command] = output(*command)
        for command in ASKING_FOR_VALUES:
            assert lines_with_secret(output(*command))
        for wrong in (store.replace("?", "_missing?", 1), store.replace("://", ":/"), f"{store}&unknown=1"):
            for command in ("config", "queues", "states", "upgrade"):
                seen[command, wrong.replace(SECRET, "")] = output(command, store=wrong)

        address = next(word for word in dashboard.stdout.readline().split() if word.startswith("http"))
        with httpx.Client(timeout=60, trust_env=False) as browser:
            browser.get(address)
            for page in PAGES:
                seen[page] = browser.get(f"{address.partition('?')[0]}{page}").raise_for_status().text
            seen["metrics"] = browser.get(f"http://{health}/metrics").raise_for_status().text

        print(file=program.stdin, flush=True)
        await_text(log, "sys.stdin.readline()  # blocks")
        wait_for(lambda: list(run_dir.glob("*.blocked")), "the file with the stack")
        for path in run_dir.rglob("*"):
            assert stat.S_IMODE(path.stat().st_mode) & 0o077 == 0, path
            seen[path] = path.read_text(errors="replace") if path.is_file() else ""

    seen |= {"log": log.read_text(), "spans": spans.read_text()}
    assert "last message: Call(crash(str, other=list))" in seen["log"]
    assert "state: {note: str, by_note: dict}" in seen["log"]
    assert "RuntimeError" in seen["spans"] and "RuntimeError" in seen["jobs"] and "Plain" in seen["live"]
    leaks = [f"{place}: {line}" for place, text in seen.items() for line in lines_with_secret(text)]
    assert not leaks, "\n".join(leaks)
