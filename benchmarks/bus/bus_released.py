"""Baseline released: the programs of bus_ours.py on 0.5.0, whose built checkout BENCH_RELEASED names."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from benchmarks.bus.bus_ours import LIBRARY

if __name__ == "__main__":
    python = Path(os.environ["BENCH_RELEASED"], ".venv/bin/python").absolute()
    replace(LIBRARY, python=str(python)).serve()
