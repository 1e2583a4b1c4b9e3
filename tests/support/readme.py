"""Programs in the README, and a function that runs a program with the package of this tree."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

__all__ = ["README", "ROOT", "blocks", "run_python", "shown_output"]

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text(encoding="utf-8")


def blocks(language: str) -> list[str]:
    """Return the code blocks of the README in ``language``."""
    return re.findall(rf"```{language}\n(.*?)```", README, re.DOTALL)


def shown_output(program: str) -> str:
    """Return the line that a program of the README prints, according to the comment behind its ``print``."""
    (output,) = re.findall(r"print\(.*\)  # (.*\n)", program)
    return str(output)


def run_python(*arguments: str, timeout_s: float = 60) -> subprocess.CompletedProcess[str]:
    """Run a Python program with the package of this tree."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONWARNINGS": "error"}
    command = [sys.executable, *arguments]
    return subprocess.run(command, capture_output=True, text=True, env=environment, timeout=timeout_s)
