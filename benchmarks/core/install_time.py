"""The time of an installation from source, and its CPU time over that of an earlier commit. ``make bench-install``.

HEAD is first installed alone, with all cores. Then both commits are installed at the same time on one core, so that a
change of the host's speed affects both alike. That needs Linux. Exits with 1 if a ratio misses the goal.

Each installation gets a new environment and a new export of its commit, so nothing compiled is reused. Downloads are
not measured: the requirements are fetched once, and installed from a folder.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import resource
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

ROOT = Path(__file__).parents[2]
RESULTS = ROOT / "benchmarks/install.json"
RATIO_MAX = 1.05  # of the CPU time: an installation does not become slower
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


def cpu_on_core_s(tool: str, commit: str, wheels: Path, core: int) -> float:
    os.sched_setaffinity(0, {core})
    return install(tool, commit, wheels)[1]


def measure(tool: str, against: str, wheels: Path) -> dict[str, float]:
    took_s, used_s = install(tool, "HEAD", wheels)
    print(f"{tool:<4} {took_s:.0f} s, with {used_s:.0f} s of CPU time", flush=True)
    core = min(os.sched_getaffinity(0))
    with ProcessPoolExecutor(2) as pool:  # a process counts only the CPU time of its own children
        ours, theirs = [pool.submit(cpu_on_core_s, tool, commit, wheels, core) for commit in ("HEAD", against)]
        ratio = ours.result() / theirs.result()
    print(f"{tool:<4} {ratio:.2f} of the CPU time of {against}; the goal is {RATIO_MAX}", flush=True)
    return {"took_s": round(took_s), "cpu_s": round(used_s), "cpu_ratio": round(ratio, 3)}


def main() -> int:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--against", default="cd25c7df8", metavar="COMMIT", help="default: the last release")
    options.add_argument("--tools", nargs="+", choices=TOOLS, default=TOOLS[:2], help="make is the first `make demo`")
    options.add_argument("--record", action="store_true", help=f"write the figures to {RESULTS.relative_to(ROOT)}")
    chosen = options.parse_args()
    with tempfile.TemporaryDirectory() as name:
        wheels = Path(name)
        required = subprocess.check_output([sys.executable, ROOT / ".ci/requirements"], text=True).splitlines()
        run(sys.executable, "-m", "pip", "download", *required, folder=wheels)
        figures = {tool: measure(tool, chosen.against, wheels) for tool in chosen.tools}
    if chosen.record:
        commit = subprocess.check_output(["git", "rev-parse", "--short", "HEAD"], cwd=ROOT, text=True).strip()
        host = {"cores": os.cpu_count(), "python": platform.python_version()}
        results = {**host, "commit": commit, "against": chosen.against, "tools": figures}
        RESULTS.write_text(json.dumps(results, indent=1) + "\n", encoding="utf-8")
        print(f"written to {RESULTS.relative_to(ROOT)}")
    return 0 if all(each["cpu_ratio"] <= RATIO_MAX for each in figures.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
