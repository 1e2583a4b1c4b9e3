"""A system of a hundred programs on two hosts, with the default timing, under kills, freezes and deploys.

``SOAK_S`` sets the duration, ``SOAK_SIZE`` the number of programs, and ``SOAK_SEED`` the faults. ``SOAK_PYTHON`` is the
Python that runs the programs, such as that of an environment with an installed wheel and the extra ``postgres``.
"""

import os
import sys
from pathlib import Path

import pytest

from tests.support.soak.checks import Accounts
from tests.support.soak.system import System

DURATION_S = float(os.environ.get("SOAK_S", "1800"))
SIZE = int(os.environ.get("SOAK_SIZE", "100"))
SEED = int(os.environ.get("SOAK_SEED", "0"))
PYTHON = os.environ.get("SOAK_PYTHON", sys.executable)


@pytest.mark.soak
@pytest.mark.timeout(DURATION_S + 900)
def test_every_loss_is_allowed_and_reported_and_descriptors_level_off(tmp_path: Path) -> None:
    System(tmp_path, PYTHON, SIZE, SEED).run(DURATION_S)
    accounts = Accounts(tmp_path)
    print(f"\nThe journals are in {tmp_path}\n{accounts}")
    assert not accounts.problems
