"""Command ``tap`` with running nodes, whose classes it does not have."""

from __future__ import annotations

import json
import os
import pty
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.command_line.commands import command_host
from tests.support.node_process import ROOT
from tests.support.releases import OLD, needs_release
from zmqcluster.support.constants import MASK
from zmqcluster.tools.commands.tap import BACKLOG_MAX

pytestmark = pytest.mark.cluster

PROGRAM = ROOT / "tests/support/bus/tapped_program.py"
Child = subprocess.Popen[str]


class Site:
    """The publishers and taps of one test."""

    def __init__(self, run_dir: Path, stack: ExitStack) -> None:
        self.host = stack.enter_context(command_host(run_dir))
        self._stack = stack

    def start(self, *command: Any, stdout: int = subprocess.PIPE, **changes: str | None) -> Child:
        pipes = {"stdin": subprocess.PIPE, "stdout": stdout, "stderr": subprocess.PIPE}
        environment = self.host.environment(**changes)
        child = subprocess.Popen(command, env=environment, cwd=self.host.run_dir, text=True, **pipes)
        self._stack.enter_context(child)
        self._stack.callback(child.kill)
        return child

    def publisher(self, name: str, python: str = sys.executable, **changes: str | None) -> Child:
        child = self.start(python, PROGRAM, name, **changes)
        assert child.stdout.readline() == "ready\n"
        return child

    def tap(self, *arguments: str, stdout: int = subprocess.PIPE) -> Child:
        child = self.start(sys.executable, "-m", "zmqcluster", "tap", "market", *arguments, stdout=stdout)
        await_remark(child, "broadcasts of a@127.0.0.1 from now on")
        return child


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


def publish(child: Child, topic: str, what: object, count: int = 1) -> None:
    print(topic, what, count, file=child.stdin, flush=True)
    assert child.stdout.readline() == "done\n", child.stderr.read()


def await_remark(tap: Child, text: str) -> None:
    assert any(text in line for line in tap.stderr), f"the tap has ended without {text!r}"


def next_line(tap: Child, publisher: str = "a@127.0.0.1") -> dict[str, Any]:
    line = json.loads(tap.stdout.readline(), parse_constant=pytest.fail)
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", line.pop("time"))
    assert "lost" in line or line.pop("publisher").startswith(publisher)
    return line


def test_pipe_gets_json_of_the_matching_topics_without_secrets(site: Site) -> None:
    a = site.publisher("a")
    tap = site.tap("orders.*")
    publish(a, "ticks.gold", 1)
    publish(a, "orders.gold", "order")
    publish(a, "orders.tin", "nan")
    note = f"\x1b[2J\nredis://app:{MASK}@db"
    order = {"$class": "tapped_program:Order", "price": "1.10", "note": note, "api_key": MASK}
    assert next_line(tap) == {"topic": "orders.gold", "message": order}
    assert next_line(tap) == {"topic": "orders.tin", "message": "NaN"}
    tap.stdout.close()  # as head does; no further broadcast is needed to notice it
    assert (tap.wait(30), tap.stderr.read()) == (0, "")


def test_terminal_gets_one_escaped_line_until_ctrl_c(site: Site) -> None:
    a = site.publisher("a")
    ours, theirs = pty.openpty()
    with open(ours, encoding="utf-8") as terminal:
        tap = site.tap(stdout=theirs)
        os.close(theirs)
        publish(a, "or\x07ders", "order")
        moment, topic, text, publisher = terminal.readline().split("  ")
        tap.send_signal(signal.SIGINT)
        assert (tap.wait(30), tap.stderr.read()) == (0, "")
    assert re.fullmatch(r"\d\d:\d\d:\d\d\.\d{3}", moment)
    assert topic == r"or\u0007ders"
    assert text == f'Order(price="1.10", note="\\u001b[2J\\nredis://app:{MASK}@db", api_key="{MASK}")'
    assert publisher == "from a@127.0.0.1\n"


def test_tap_follows_a_node_that_restarts_and_a_client_that_joins(site: Site) -> None:
    a = site.publisher("a")
    tap = site.tap("--node", "a")
    publish(a, "first", 1)
    assert next_line(tap) == {"topic": "first", "message": 1}
    a.kill()
    a.wait()
    a = site.publisher("a")
    await_remark(tap, "broadcasts of a@127.0.0.1 from now on")
    publish(a, "second", 2)
    assert next_line(tap) == {"topic": ">", "lost": None}
    assert next_line(tap) == {"topic": "second", "message": 2}
    client = site.publisher("client")
    await_remark(tap, "broadcasts of client-")
    publish(client, "third", 3)
    assert next_line(tap, "client-") == {"topic": "third", "message": 3}


def test_tap_that_is_not_read_troubles_no_publisher_and_counts_its_losses(site: Site) -> None:
    a = site.publisher("a")
    tap, never_read = site.tap(), site.tap()
    count = BACKLOG_MAX + 20_000
    publish(a, "ticks", 1, count)
    await_remark(tap, "subscriber that is behind")  # it has read from the node, although its output is blocked
    shown_count = lost_count = 0
    while shown_count + lost_count < count:
        line = json.loads(tap.stdout.readline())
        shown_count += "message" in line
        lost_count += line.get("lost", 0)
    assert lost_count > 0
    assert shown_count + lost_count == count
    never_read.send_signal(signal.SIGINT)
    assert never_read.wait(30) == 0
    _, log = a.communicate(timeout=30)
    assert a.returncode == 0
    assert "tap-" not in log  # which names a node that it waits for, or drops broadcasts for


def test_wrong_pattern_scope_or_cookie_is_an_error(site: Site) -> None:
    def refusal(*arguments: str) -> tuple[int, str]:
        tap = site.start(sys.executable, "-m", "zmqcluster", "tap", *arguments)
        out, err = tap.communicate(timeout=30)
        assert out == "" and "Traceback" not in err
        return tap.returncode, err.splitlines()[-1]

    no_node = site.host.run("tap", "market")
    assert no_node.code == 2 and "no node of this host runs" in no_node.err
    bad_pattern = site.host.run("tap", "market", "tick*")
    assert bad_pattern.code == 2 and "has a wildcard inside the token 'tick*'" in bad_pattern.err
    site.publisher("a")
    assert refusal("marked") == (2, "zmqcluster: no node runs the PubSub 'marked'; the scopes are 'market'")
    assert refusal("market", "--cookie", "another") == (1, "zmqcluster: no node could be reached")


@needs_release
def test_broadcasts_of_the_last_release_are_shown(site: Site) -> None:
    old = site.publisher("a", OLD, PYTHONPATH=None)
    tap = site.tap()
    publish(old, "orders.tin", "nan")
    assert next_line(tap) == {"topic": "orders.tin", "message": "NaN"}
