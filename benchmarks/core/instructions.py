"""Guard against slower hot paths: their instructions, compared with recorded ones. ``make instructions``.

    counted_rows.py and counted_bus.py under valgrind ──> instructions of each row ──> instructions.json

Unlike times, these counts hardly depend on how busy the machine is, because the rows run in virtual time or on a slow
clock. They do on the compiler, on Cython and on Python, so with other versions than those of the record nothing is
compared. ``--record`` writes a new record: do so when a change is worth its price, or made a path faster.
A row ``bus.*`` is one message or request, in both of its programs.
"""

from __future__ import annotations

import argparse
import compileall
import importlib.metadata
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benchmarks.core import counted_bus, counted_rows
from benchmarks.core.marks import LIBRARY_SOURCE, MARK

RECORD = Path(__file__).with_suffix(".json")
PACKAGE = Path(__file__).parents[2] / "zmqcluster"
TOLERANCE = 0.03
COUNT_S_MAX = 3600.0
LIBRARY = "marks.so"
TOTALS = re.compile(r"^totals: (\d+)$", re.MULTILINE)
Program = subprocess.Popen[bytes]


def versions() -> dict[str, str]:
    """Return what the counts depend on."""
    compiler = subprocess.run(["gcc", "-dumpfullversion"], capture_output=True, text=True, check=True).stdout.strip()
    cython = importlib.metadata.version("cython")
    return {"gcc": compiler, "cython": cython, "python": platform.python_version(), "machine": platform.machine()}


def start(stack: ExitStack, output: Path, *arguments: str, **pipes: Any) -> Program:
    """Run a module under valgrind, apart from the user's own programs and cookie."""
    tool = ["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", f"--dump-before={MARK}"]
    command = [*tool, f"--callgrind-out-file={output}", sys.executable, "-m", *arguments]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ZMQCLUSTER_")}
    environment |= {"HOME": str(output.parent), "ZMQCLUSTER_RUN_DIR": str(output.parent)}
    environment |= {"BENCH_QUICK": "1", "PYTHONHASHSEED": "0", "LD_PRELOAD": str(output.with_name(LIBRARY))}
    program = stack.enter_context(subprocess.Popen(command, env=environment, **pipes))
    stack.callback(program.kill)
    return program


def wait_for(*programs: Program) -> None:
    """Raise as soon as one has failed, because another may wait for it."""
    deadline_s = time.monotonic() + COUNT_S_MAX
    while any(program.returncode is None for program in programs):
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"the rows took more than {COUNT_S_MAX:g} s")
        time.sleep(0.1)
        for program in programs:
            if program.poll():
                raise subprocess.CalledProcessError(program.returncode, program.args)


def profiles_of(output: Path, names: Sequence[str]) -> dict[str, Path]:
    """Name the profile of each row. Valgrind writes a file at each mark: what came before a row, then the row."""
    return {
        name: output.with_suffix(f".{2 * number}").rename(output.with_name(f"{name}.{output.name}.callgrind"))
        for number, name in enumerate(names, start=1)
    }


def count_in_virtual_time(folder: Path) -> dict[str, int]:
    output = folder / "all"
    with ExitStack() as stack:
        wait_for(start(stack, output, counted_rows.__name__))
    return {name: total(path) for name, path in profiles_of(output, counted_rows.ROWS).items()}


def count_bus(folder: Path, names: list[str]) -> dict[str, int]:
    """The output of each program is the input of the other."""
    with ExitStack() as stack:
        sender_input, receiver_output = os.pipe()
        receiver_input, sender_output = os.pipe()
        pipes = {"sender": (sender_input, sender_output), "receiver": (receiver_input, receiver_output)}
        programs = []
        for side, (stdin, stdout) in pipes.items():
            program = start(stack, folder / side, counted_bus.__name__, side, *names, stdin=stdin, stdout=stdout)
            programs.append(program)
            os.close(stdin)
            os.close(stdout)
        wait_for(*programs)
    profiles = [profiles_of(folder / side, names) for side in pipes]
    totals = {name: sum(total(each[name]) for each in profiles) for name in names}
    return {name: count // counted_bus.ROWS[name].messages_count for name, count in totals.items()}


def count_instructions(names: list[str], profiles: Path | None) -> dict[str, int]:
    compileall.compile_dir(PACKAGE, quiet=1)  # under valgrind, that would take minutes
    counted = {}
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["gcc", "-O2", "-shared", "-fPIC", "-o", Path(folder, LIBRARY), LIBRARY_SOURCE], check=True)
        if bus_names := [name for name in names if name in counted_bus.ROWS]:
            counted |= count_bus(Path(folder), bus_names)
        if any(name in counted_rows.ROWS for name in names):
            counted |= count_in_virtual_time(Path(folder))
        if profiles is not None:
            profiles.mkdir(parents=True, exist_ok=True)
            for path in Path(folder).glob("*.callgrind"):
                # A call that was open at the mark has a count of 0, and callgrind_annotate would charge its caller.
                (profiles / path.name).write_bytes(path.read_bytes().replace(b"\ncalls=0 ", b"\ncalls=1 "))
    return {name: counted[name] for name in names}


def chosen_rows(only: list[str]) -> list[str]:
    """A word selects the row of that name, or else all rows that begin with it."""
    names = [*counted_bus.ROWS, *counted_rows.ROWS]
    beginnings = tuple(word for word in only if word not in names)
    return [name for name in names if not only or name in only or name.startswith(beginnings)]


def total(path: Path) -> int:
    (found,) = TOTALS.findall(path.read_text(encoding="utf-8"))
    return int(found)


def compare(counted: dict[str, int], recorded: dict[str, int]) -> bool:
    """Print the rows; return whether none needs more instructions than the tolerance allows."""
    is_good = True
    for name, count in counted.items():
        change = count / recorded[name] - 1
        is_slower = change > (counted_bus.ROWS[name].tolerance if name in counted_bus.ROWS else TOLERANCE)
        is_good = is_good and not is_slower
        print(f"{name:<20} {count:>12,} {change:>+8.1%}{'  slower' if is_slower else ''}")
    return is_good


def main() -> int:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--record", action="store_true", help="write the counts in place of the recorded ones")
    options.add_argument("--only", nargs="+", default=[], metavar="ROW", help="rows, or the beginnings of their names")
    options.add_argument("--profiles", type=Path, metavar="FOLDER", help="keep the files for callgrind_annotate there")
    chosen = options.parse_args()
    names = chosen_rows(chosen.only)
    if not names:
        options.error(f"no row begins with {' or '.join(chosen.only)}")
    if shutil.which("valgrind") is None:
        print("valgrind is not installed: nothing was compared")
        return 0
    recorded = json.loads(RECORD.read_text(encoding="utf-8")) if RECORD.exists() else {"versions": None}
    replaces_record = chosen.record and not chosen.only
    if not replaces_record and recorded["versions"] != versions():
        print(f"nothing was compared: recorded with {recorded['versions']}, this is {versions()}")
        return 0
    counted = count_instructions(names, chosen.profiles)
    if chosen.record:
        rows = counted if replaces_record else recorded["rows"] | counted
        RECORD.write_text(json.dumps({"versions": versions(), "rows": rows}, indent=2) + "\n", encoding="utf-8")
        return 0
    return 0 if compare(counted, recorded["rows"]) else 1


if __name__ == "__main__":
    sys.exit(main())
