"""examples/finance/node.py in three terminals, one of which is killed."""

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.readme import ROOT

pytestmark = pytest.mark.cluster

Terminal = subprocess.Popen[str]


@pytest.fixture
def terminals(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Terminal]]:
    with ExitStack() as stack:
        run_dir = stack.enter_context(tempfile.TemporaryDirectory(prefix="zc-"))  # pytest's is too long for sockets
        monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", run_dir)
        monkeypatch.setenv("PYTHONPATH", str(ROOT))
        started: dict[str, Terminal] = {}
        for name in "abc":
            command = [sys.executable, str(ROOT / "examples/finance/node.py"), name]
            started[name] = stack.enter_context(
                subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=tmp_path)
            )
            stack.callback(started[name].kill)
        yield started


def lines_until(terminal: Terminal, found: str) -> list[str]:
    """Return the lines of a terminal up to the first that matches."""
    lines = []
    assert terminal.stdout is not None
    for line in terminal.stdout:
        lines.append(line.rstrip())
        if re.search(found, line):
            return lines
    raise AssertionError(f"the program ended without {found!r}: {lines}")


def last_receipt(terminal: Terminal) -> int:
    """Return the number of aisha's next receipt."""
    found = re.match(r"aisha (\d+) on", lines_until(terminal, "^aisha")[-1])
    assert found is not None
    return int(found[1])


def test_one_node_is_killed_then_its_workers_continue_and_the_others_alert(terminals: dict[str, Terminal]) -> None:
    for terminal in terminals.values():
        lines_until(terminal, "^aisha")
    before = last_receipt(terminals["a"])
    terminals["b"].kill()
    assert lines_until(terminals["a"], "ALERT")[-2:] == [
        "node lost: b@127.0.0.1 (connection_closed)",
        "ALERT: b@127.0.0.1 is lost (connection_closed)",
    ]
    lines_until(terminals["a"], "^aisha")  # it may have begun before the kill
    assert " on b" not in lines_until(terminals["a"], "^aisha")[-1]
    assert last_receipt(terminals["a"]) > before
