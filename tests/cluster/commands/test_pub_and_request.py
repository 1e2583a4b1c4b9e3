"""Commands ``pub`` and ``request`` with a running program, whose classes they do not have."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.command_line.commands import Result, command_host
from tests.support.node_process import ROOT, free_port

pytestmark = pytest.mark.cluster

HUB = """
import sys, zmqcluster as zc
with zc.Bus("site", name=sys.argv[1], topologies=[zc.Static(sys.argv[1:])]) as bus:
    bus.serve("answer", lambda: 42)
    print("ready", flush=True)
    bus.wait()
"""


class Shell:
    def __init__(self, run_dir: Path, stack: ExitStack) -> None:
        self._environment = stack.enter_context(command_host(run_dir)).environment()
        self._stack = stack
        self.printed = self.start(ROOT / "tests/support/bus/shell_program.py").stdout
        assert self.printed.readline() == "ready\n"

    def start(self, *arguments: Any, stdin: Any = subprocess.PIPE) -> subprocess.Popen[str]:
        pipes = {"stdin": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        child = subprocess.Popen([sys.executable, *arguments], env=self._environment, text=True, **pipes)
        self._stack.enter_context(child)
        self._stack.callback(child.kill)
        return child

    def run(self, words: str, piped: str | None = None, stdin: Any = subprocess.PIPE) -> Result:
        child = self.start("-m", "zmqcluster", *words.split(), stdin=stdin)
        out, err = child.communicate(piped, timeout=60)
        return Result(child.returncode, out, err)


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    with ExitStack() as stack:
        yield Shell(tmp_path, stack)


def test_value_arrives_and_a_mistyped_topic_or_scope_is_named(shell: Shell) -> None:
    assert shell.run('pub market in.a {"kg":1.5}') == Result(0, "", "")
    assert shell.printed.readline() == "in.a {'kg': 1.5}\n"
    assert shell.run("pub market inn.a --text 1") == Result(0, "", "zmqcluster: nobody subscribes to 'inn.a'\n")
    mistyped = shell.run("pub marked in.a 1")
    assert mistyped.code == 2 and "the scopes are 'market'" in mistyped.err


def test_request_prints_the_result_or_the_error(shell: Shell) -> None:
    assert shell.run("request market price --timeout 30 bolt 0.1 -3") == Result(0, '{"bolt": "-0.3"}\n', "")
    refused = shell.run("request market price 7 0.1 3")
    assert refused.code == 1 and "argument 1" in refused.err and "looks like a number" in refused.err
    refused = shell.run("request market stock gold")
    assert refused.code == 1 and "raised KeyError: 'gold'" in refused.err


def test_request_prints_the_name_of_a_member(shell: Shell) -> None:
    assert shell.run("request market status --timeout 30") == Result(0, '"OK"\n', "")


def test_exact_recording_keeps_the_value_of_a_member(shell: Shell) -> None:
    tap = shell.start("-m", "zmqcluster", "tap", "market", "--exact")
    assert "from now on" in tap.stderr.readline()
    assert shell.run("request market emit_status").code == 0
    recorded = tap.stdout.readline()
    assert shell.printed.readline() == "in.status <HTTPStatus.OK: 200>\n"
    assert shell.run("pub market", recorded).code == 0
    assert json.loads(tap.stdout.readline())["enums"] == '{"http:HTTPStatus.OK":200}'


def test_exact_recording_is_replayed_whole_and_the_tap_sees_it(shell: Shell) -> None:
    tap = shell.start("-m", "zmqcluster", "tap", "market", "--exact")
    assert "from now on" in tap.stderr.readline()
    assert shell.run("request market emit").code == 0
    recorded = tap.stdout.readline()
    assert shell.run("pub market --pace", recorded).code == 0
    assert shell.printed.readline() == shell.printed.readline() == "in.frame Frame(200000.0, b'\\xff')\n"
    tap.terminate()
    replayed = json.loads(tap.stdout.readline())
    assert replayed["publisher"].startswith("pub-")
    assert replayed["payload"] == json.loads(recorded)["payload"]


def test_bad_line_stops_a_pipe_there_and_a_file_at_its_start(shell: Shell, tmp_path: Path) -> None:
    path = tmp_path / "recording"
    path.write_text('{"topic": "in.file", "message": 1}\r\n{"topic"', encoding="utf-8-sig")
    with path.open("rb") as file:
        of_file = shell.run("pub market", stdin=file)
    of_pipe = shell.run("pub market", '{"topic": "in.pipe", "message": 1}\n{"topic"')
    for result in (of_file, of_pipe):
        assert result.code == 2 and "line 2: " in result.err
    assert shell.printed.readline() == "in.pipe 1\n"


def test_replay_that_only_a_tap_hears_says_so_once(shell: Shell) -> None:
    tap = shell.start("-m", "zmqcluster", "tap", "market")
    assert "from now on" in tap.stderr.readline()
    replay = shell.run("pub market", '{"topic": "inn.a", "message": 1}\n' * 2)
    assert replay.err.count("nobody subscribes to 'inn.a'") == 1


def test_node_of_this_host_is_reached_whatever_its_topologies(shell: Shell) -> None:
    assert shell.start("-c", HUB, f"hub@127.0.0.1:{free_port()}").stdout.readline() == "ready\n"
    assert shell.run("request site answer --node hub --timeout 30") == Result(0, "42\n", "")
