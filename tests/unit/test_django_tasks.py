"""The backend of django.tasks in virtual time. Django's settings are global, so the cases get their own process."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.always
def test_cases_of_the_backend_pass() -> None:
    cases = "tests/support/django_apps/django_task_cases.py"
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", cases]
    ran = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
