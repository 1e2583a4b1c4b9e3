"""CPU time of an installation from source, against an earlier commit, by turns. ``make bench-install``.

Each installation gets a new environment and a new export of its commit, so nothing compiled is reused. Downloads are
not measured: the requirements are fetched once, and installed from a folder. Exits with 1 if a ratio misses the goal.
"""

from __future__ import annotations

import argparse
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).parents[2]
RATIO_MAX = 0.7  # of the CPU time
TOOLS = ("pip", "uv", "make")


def run(*command: str | Path, folder: Path, **variables: str) -> None:
    ran = subprocess.run(command, cwd=folder, env={**os.environ, **variables}, capture_output=True, text=True)
    if ran.returncode != 0:
        sys.exit(f"{ran.stdout}{ran.stderr}failed: {' '.join(map(str, command))}")


def cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def install(tool: str, commit: str, wheels: Path) -> tuple[float, float]:
    """Return the seconds that it took, and its seconds of CPU."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        source, python = folder / "source", folder / "venv/bin/python"
        run("git", "archive", "--prefix=source/", f"--output={folder / 'source.tar'}", commit, folder=ROOT)
        run("tar", "-xf", "source.tar", folder=folder)
        run(sys.executable, "-m", "venv", "venv", folder=folder)
        options = ("--no-index", "--find-links", wheels, source)
        commands = {
            "pip": (python, "-m", "pip", "install", "--no-cache-dir", *options),
            "uv": (sys.executable, "-m", "uv", "pip", "install", "--no-cache", "--python", python, *options),
            "make": ("make", "-C", source, "demo"),  # with its downloads, from pip's cache
        }
        began_s, began_cpu_s = time.perf_counter(), cpu_s()
        run(*commands[tool], folder=folder, MAKEFLAGS="")
        figures = time.perf_counter() - began_s, cpu_s() - began_cpu_s
        if tool != "make":
            run(python, "-c", "import zmqcluster", folder=folder)
        return figures


def main() -> int:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--against", default="2c7c1638", metavar="COMMIT", help="default: 2c7c1638, release 0.5.0")
    options.add_argument("--rounds", type=int, default=2, choices=range(1, 10), metavar="N", help="default: 2")
    options.add_argument("--tools", nargs="+", choices=TOOLS, default=TOOLS[:2], help="make is the first `make demo`")
    chosen = options.parse_args()
    ratios: dict[str, list[float]] = {tool: [] for tool in chosen.tools}
    with tempfile.TemporaryDirectory() as name:
        wheels = Path(name)
        required = subprocess.check_output([sys.executable, ROOT / ".ci/requirements"], text=True).splitlines()
        run(sys.executable, "-m", "pip", "download", *required, folder=wheels)
        for number in range(chosen.rounds):
            for tool in chosen.tools:
                used_s = {}
                for commit in (chosen.against, "HEAD")[:: -1 if number % 2 else 1]:
                    took_s, used_s[commit] = install(tool, commit, wheels)
                    print(f"{tool:<4} {commit:<10} {took_s:6.1f} s, {used_s[commit]:6.1f} s of CPU", flush=True)
                ratios[tool].append(used_s["HEAD"] / used_s[chosen.against])
    medians = {tool: statistics.median(each) for tool, each in ratios.items()}
    for tool, ratio in medians.items():
        print(f"{tool:<4} {ratio:.2f} of the CPU time of {chosen.against}; the goal is {RATIO_MAX}")
    return 0 if max(medians.values()) <= RATIO_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
