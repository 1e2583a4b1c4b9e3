"""Plugin that keeps temporary folders short enough for Unix sockets, whose paths have at most 100 bytes.

The name of a node's socket takes 36 of these bytes, the TMPDIR of macOS takes 56, and pytest would add the user's name.
So a long TMPDIR is replaced by /tmp, also for the programs that tests start, and pytest's folder gets a short name.
That folder is removed at the end, unless a test has failed or ``--basetemp`` has named it.
"""

from __future__ import annotations

import os
import secrets
import shutil
import tempfile
from pathlib import Path

import pytest

TMPDIR_LENGTH_MAX = len("/private/tmp")  # which is what /tmp resolves to on macOS
OWN_FOLDER = pytest.StashKey[Path]()


@pytest.hookimpl(tryfirst=True)  # before pytest reads ``basetemp``
def pytest_configure(config: pytest.Config) -> None:
    if len(os.path.realpath(tempfile.gettempdir())) > TMPDIR_LENGTH_MAX:
        os.environ["TMPDIR"] = tempfile.tempdir = os.path.realpath("/tmp")
    if config.option.basetemp is None:  # a worker of pytest-xdist has one, in the folder of the main process
        folder = Path(tempfile.gettempdir(), f"pytest-{secrets.token_hex(4)}")
        config.option.basetemp = config.stash[OWN_FOLDER] = folder


@pytest.hookimpl(trylast=True)  # after the last fixtures and the workers have ended
def pytest_sessionfinish(session: pytest.Session) -> None:
    if OWN_FOLDER in session.config.stash and not session.testsfailed:
        shutil.rmtree(session.config.stash[OWN_FOLDER], ignore_errors=True)


@pytest.fixture
def tmp_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """As pytest's, without the name of the test."""
    return tmp_path_factory.mktemp("t")
