"""Earlier releases have stored and fingerprinted classes that only their Bus had declared."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.readme import ROOT
from tests.support.releases import CASE_0_5, CASE_0_9, OLD, needs_release

pytestmark = pytest.mark.cluster

PROGRAM = ROOT / "tests/support/upgrade/published_classes.py"

writers = pytest.mark.parametrize("writer", [CASE_0_5, CASE_0_9, pytest.param(OLD, id="last", marks=needs_release)])


def run(python: str, folder: Path, *actions: str) -> str:
    """Return the log of the program."""
    ended = subprocess.run([python, "-I", PROGRAM, "shop.db", *actions], cwd=folder, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    return ended.stderr


@writers
def test_what_it_has_stored_opens_in_a_process_that_has_published_nothing(tmp_path: Path, writer: str) -> None:
    run(writer, tmp_path, "publish", "write", "begin_job")
    log = run(sys.executable, tmp_path, "finish_job", "read")
    assert "the class published_classes:Paid, which this program does not declare" in log


@writers
def test_its_program_still_stores_them_and_may_declare_them(tmp_path: Path, writer: str) -> None:
    run(writer, tmp_path, "publish", "begin_job")
    run(sys.executable, tmp_path, "publish", "declare", "finish_job", "write")
    run(writer, tmp_path, "publish", "read")


@needs_release
@pytest.mark.parametrize("before", [(), ("publish",)], ids=["silent", "published"])
def test_job_of_this_release_resumes_on_the_last(tmp_path: Path, before: tuple[str, ...]) -> None:
    run(sys.executable, tmp_path, "publish", "begin_job")
    run(OLD, tmp_path, *before, "finish_job")
