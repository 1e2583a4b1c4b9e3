"""The quick tests need only what ``make test`` installs, and a run that has more libraries notices if they do not."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.plugins.durations import ROOT
from tests.support.plugins.quick_libraries import needs_more

TEST = """
import importlib.metadata, importlib.util, pydantic_core

def test_one():
    has_metadata = any(importlib.metadata.distributions(name="yarl"))
    assert has_metadata == bool(importlib.util.find_spec("yarl"))
    import yarl
"""


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("import numpy\nfrom pydantic import BaseModel", False),
        ("import psycopg", True),
        ("def test():\n    from django.db import models", True),
        ("from tests.support.postgres_server import new_database", True),
        ("from tests.support.web.browser import expect", True),  # it skips without Playwright
        ("pytest.importorskip('a_new_library')", True),
        ('pytest.importorskip("starlette.testclient")', False),
        ('URL = "postgresql://db/shop"', False),
    ],
)
def test_imports_tell_whether_a_file_needs_more(source: str, expected: bool, tmp_path: Path) -> None:
    (tmp_path / "test_one.py").write_text(source)
    assert needs_more(tmp_path / "test_one.py") == expected


@pytest.mark.parametrize(("selection", "outcome"), [("quick", "No module named 'yarl'"), ("sample", "1 passed")])
def test_only_a_quick_test_cannot_import_another_library(selection: str, outcome: str, tmp_path: Path) -> None:
    pytest.importorskip("yarl")  # aiohttp brings it, as pydantic brings pydantic_core
    (tmp_path / "test_one.py").write_text(TEST)
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.plugins.selection", f"--selection={selection}"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    run = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert outcome in run.stdout
