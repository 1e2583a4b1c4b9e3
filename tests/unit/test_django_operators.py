"""The management commands, and the admin in virtual time. Django's settings are global, so the cases get a process."""

import subprocess
import sys
from pathlib import Path


def test_cases_of_the_commands_and_the_admin_pass() -> None:
    cases = [f"tests/support/django_apps/django_{name}_cases.py" for name in ("command", "admin")]
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *cases]
    ran = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
