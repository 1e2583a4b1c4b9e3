"""docs/reference/process-wide-changes.md lists exactly what changes in a process.

The cases are in tests/support/runtime/process_state.py.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.node_process import ROOT, free_name
from tests.support.platforms import needs_proc

pytestmark = needs_proc

ANY = ("an import", "a node or client")
CLIENT = (*ANY, "a client or `Background`")
NODE = (*ANY, "a node")
DJANGO = "a node or client, with Django"

# For each case, the values of the column "who" that apply to it.
CASES = {
    "import": ("an import",),
    "client": CLIENT,
    "client in a thread": CLIENT,
    "client in a child": (*CLIENT, "either, in a child process"),
    "client with Django": (*CLIENT, DJANGO),
    "running": NODE,
    "running with Django": (*NODE, DJANGO, "a node on your loop, with Django"),
    "threads_max": (*NODE, "`threads_max` on your loop"),
    "Background": (*NODE, "a client or `Background`"),
    "run": (*NODE, "`zc.run`"),
    "run beside threads that compute": (*NODE, "`zc.run`", "`zc.run`, while threads compute"),
    "client beside threads that compute": (*CLIENT, "`threads_max` on your loop"),
    "pace_collector": (*NODE, "`zc.run`", "`pace_collector`"),
    "another test": ("an import", "a run of pytest"),  # pytest imports the plugin, and so the package
    "our test": (*CLIENT, "a run of pytest", "a test with `node` or `cluster`"),
}
ABSENT = {"our test": {"threads"}}  # a node in virtual time has none


class Row(NamedTuple):
    who: str
    what: str
    is_undone: bool


def rows() -> list[Row]:
    lines = (ROOT / "docs/reference/process-wide-changes.md").read_text("utf-8").partition("\n## Forks")[0].splitlines()
    table = [line.strip("| ").split(" | ") for line in lines if line.startswith("| ")]
    answers = {"yes": True, "no": False}
    return [Row(who, each, answers[undone]) for who, what, _, undone in table[1:] for each in what.split(", ")]


def test_every_row_has_a_case() -> None:
    assert {row.who for row in rows()} == {who for applying in CASES.values() for who in applying}


@pytest.mark.parametrize("case", CASES)
def test_process_changes_as_the_page_says(case: str, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "tests.support.runtime.process_state", case, free_name("guest")]
    environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": str(tmp_path), "ZMQCLUSTER_COOKIE": "guest"}
    ran = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=120)
    assert ran.returncode == 0 and "changes:" in ran.stdout, ran.stdout + ran.stderr
    during, after = json.loads(ran.stdout.partition("changes:")[2].splitlines()[0])

    listed = [row for row in rows() if row.who in CASES[case]]
    assert set(during) == {row.what for row in listed} - ABSENT.get(case, set())
    assert set(after) == {row.what for row in listed if not row.is_undone}
