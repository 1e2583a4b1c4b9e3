"""Program of the demo: three nodes process a file of donations, and none is lost when one node is killed.

Exit code: 0 each donation counts once in the saved totals of donors and funds, 1 otherwise, 2 a file cannot be used.
"""

import asyncio
import io
import os
import shlex
import sys
import tempfile
from asyncio.subprocess import DEVNULL, PIPE
from importlib.util import find_spec
from pathlib import Path

from zmqcluster.demo.finance import Donation
from zmqcluster.demo.nodes import make_nodes, new_settings
from zmqcluster.demo.reader import BadRow, UnreadableFile, read
from zmqcluster.demo.report import Progress, fund_table, fund_totals, miscounted, table, total_table, totals
from zmqcluster.demo.run import TICK_S, DemoRun
from zmqcluster.support.shown_text import printable

SAMPLE = Path(__file__).with_name("donations.csv")
BAD_ROWS_SHOWN = 10


async def process(donations: list[Donation], rate: float | None, log_folder: Path, store: Path) -> DemoRun:
    """Start the nodes, perform the run, and end the nodes, also after an error."""
    nodes = make_nodes("abc", log_folder)
    settings, progress = new_settings(len(nodes), store), Progress()
    run = DemoRun(nodes, donations, rate, progress.show, progress.note)
    page = asyncio.create_task(show_dashboard(run, settings["cookie"]))
    try:
        for node in nodes:
            await node.start(settings, run.on_event, run.on_end)
            print(f"started {node.name}, pid {node.pid}")
        await run.perform()
    finally:
        await asyncio.gather(*(node.end() for node in nodes))
        page.cancel()
        await asyncio.wait([page])
    return run


def report(run: DemoRun, donations: list[Donation], log_folder: Path) -> int:
    found, funds = totals(run, donations), fund_totals(run, donations)
    print("", *table(run), "", *map(printable, total_table(found)), "", *fund_table(funds), "", sep="\n")
    problems = list(run.problems)
    if len(run.receipts) < run.total:
        problems.append(f"{run.total - len(run.receipts):,} donations are not finished")
    missing = [donor for donor, at in run.failovers.items() if at is None]
    if missing:
        problems.append(
            f"{len(missing):,} workers of the dead node were not restarted, including {', '.join(missing[:5])}"
        )
    if wrong := miscounted(run, donations):
        problems.append(f"{len(wrong):,} donors have too few or too many receipts, including {', '.join(wrong[:5])}")
    if any(each.saved != each.donated for each in found):
        problems.append("the saved totals differ from the donated totals")
    if any(each.saved != each.donated for _, each in funds):
        problems.append("the funds differ from what was donated to their regions")
    for problem in problems:
        warn(f"problem: {problem}")
    if problems:
        for log in sorted(log_folder.glob("*.log")):
            warn(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-20:])
        return 1
    print(f"all {run.total:,} donations count once, and the totals are right to the cent")
    return 0


def warn(*lines: str) -> None:
    print(*map(printable, lines), sep="\n", file=sys.stderr)


def warn_of_bad_rows(bad: list[BadRow], path: Path) -> None:
    for row in bad[:BAD_ROWS_SHOWN]:
        warn(f"{path}:{row.line}: {row.problem}; row skipped")
    if len(bad) > BAD_ROWS_SHOWN:
        warn(f"{path}: total of bad rows skipped: {len(bad):,}")


def run_demo(file: Path | None, rate: float | None, store: Path | None = None) -> int:
    """Process the donations in ``file``, by default the sample, and return the exit code.

    The totals are in the new SQLite file ``store``, by default one that is removed at the end.
    """
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # a terminal may not have the letters of a file's name
    if store is not None and store.exists():
        warn(f"{store} exists, and the demo begins at 0: remove it, or name another file")
        return 2
    path = SAMPLE if file is None else file
    try:
        donations, bad = read(path)
    except UnreadableFile as error:
        warn(f"cannot read the donations: {error}")
        return 2
    warn_of_bad_rows(bad, path)
    if not donations:
        warn(f"cannot read the donations: {path} has no good row")
        return 2
    source = "the sample" if file is None else printable(str(path))
    print(f"{len(donations):,} donations of {len({each.donor for each in donations}):,} donors from {source}")
    with tempfile.TemporaryDirectory(prefix="zmqcluster-demo-") as folder:
        try:
            run = asyncio.run(process(donations, rate, Path(folder), store or Path(folder, "totals.db")))
        except KeyboardInterrupt:
            return 1
        return report(run, donations, Path(folder))


# --- the dashboard of the demo's nodes, in a process of its own


async def show_dashboard(run: DemoRun, cookie: str) -> None:
    """Serve the page as soon as the nodes run, and print its URL, until this task is cancelled.

    Without the extra ``zmqcluster[dashboard]`` print a command for a second terminal.
    """
    while not run.started_at:
        await asyncio.sleep(TICK_S)
    if find_spec("starlette") is None or find_spec("uvicorn") is None:
        python, run_dir = os.path.relpath(sys.executable), os.environ.get("ZMQCLUSTER_RUN_DIR", "")
        variables = f"ZMQCLUSTER_RUN_DIR={shlex.quote(run_dir)} ZMQCLUSTER_COOKIE={cookie}"
        run.on_note(f"in a second terminal: {variables} {shlex.quote(python)} -m zmqcluster ls --watch")
        return
    command = [sys.executable, "-m", "zmqcluster", "dashboard", run.nodes[0].name]
    environment = {**os.environ, "ZMQCLUSTER_COOKIE": cookie}
    server = await asyncio.create_subprocess_exec(*command, env=environment, stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL)
    assert server.stdout is not None
    try:
        if address := (await server.stdout.readline()).decode().strip():
            run.on_note(f"see the workers move: {address}")
        await server.wait()
    finally:
        if server.returncode is None:
            server.terminate()
            await server.wait()
