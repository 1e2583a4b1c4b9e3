"""A system of programs on two hosts, with the default timing, under kills, freezes and deploys.

``SOAK_S`` sets the duration, and ``SOAK_SEED`` the faults. ``SOAK_PYTHON`` is the Python that runs the programs, such
as that of an environment with an installed wheel and the extra ``postgres``.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from tests.support.soak.checks import Accounts
from tests.support.soak.system import System

DURATION_S = float(os.environ.get("SOAK_S", "1800"))
SEED = int(os.environ.get("SOAK_SEED", "0"))
PYTHON = os.environ.get("SOAK_PYTHON", sys.executable)

pytestmark = [pytest.mark.soak, pytest.mark.timeout(DURATION_S + 900)]


def accounts_of_run(folder: Path, size: int, fault_pause_s: float, script_pause_s: float) -> Accounts:
    System(folder, PYTHON, size, SEED).run(DURATION_S, fault_pause_s, script_pause_s)
    accounts = Accounts(folder)
    print(f"\nThe journals are in {folder}\n{accounts}")
    return accounts


def test_every_loss_of_a_hundred_programs_is_allowed_and_reported(tmp_path: Path) -> None:
    assert not accounts_of_run(tmp_path, size=100, fault_pause_s=12, script_pause_s=10).problems


def test_memory_levels_off_beside_thousands_of_scripts(tmp_path: Path) -> None:
    """Programs remember the last 1,000 that have ended. Only a small system leaves two cores the time for more."""
    accounts = accounts_of_run(tmp_path, size=20, fault_pause_s=6, script_pause_s=0.2)
    assert not accounts.problems
    assert accounts.has_judged_memory, "too few scripts have run: set a greater SOAK_S"
