"""The management commands, and the admin in virtual time. Django's settings are global, so the cases get a process."""

import subprocess
import sys
from pathlib import Path


def test_cases_of_the_commands_pass() -> None:
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "tests/support/django_command_cases.py"]
    ran = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, timeout=100)
    assert ran.returncode == 0, ran.stdout + ran.stderr
