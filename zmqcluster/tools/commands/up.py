"""``up``: run the programs of a Procfile, restart those that fail, and stop them in order.

    $ python -m zmqcluster up --scale work=4 --until read
    up      | read.1 started with pid 4711
    read.1  | 2,000 rows
"""

import argparse
import asyncio
import errno
import os
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import chdir, closing, suppress
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.support.up_channel import CHANNEL_VARIABLE, UpChannel
from zmqcluster.tools.commands.command import DONE, FAILED, INTERRUPTED, Command, Options, print_remark
from zmqcluster.tools.launcher.launcher import Launcher, stop_time_ms
from zmqcluster.tools.launcher.output import MergedOutput
from zmqcluster.tools.launcher.procfile import read_procfile, search_path, shell_arguments
from zmqcluster.tools.launcher.program_run import Guardian, ProgramSpec
from zmqcluster.tools.launcher.protocol.supervision import LaunchPolicy, ProgramNote
from zmqcluster.tools.launcher.source_files import wait_for_valid_settings

FAILURES_MAX = 5
COPIES_MAX = 1000
ORPHAN_S = 3.0  # the grace period after the launcher was killed. It is short, because nobody reads the output any more
LAST_OUTPUT_S = 5.0  # after a signal, the command waits no longer for a reader of its output
READER_GONE = (errno.EPIPE, errno.EIO)  # a pipe such as that to `head`, or a terminal, has been closed


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("words", nargs="*", metavar="ENTRY", help="run only these entries; default: all")
    options.add_argument(
        "-f", "--file", type=Path, default=Path("Procfile"), metavar="FILE", help="the Procfile to read"
    )
    options.add_argument(
        "--scale", action="append", default=[], metavar="ENTRY=N", help="run N copies of an entry; may be repeated"
    )
    ending = options.add_mutually_exclusive_group()
    ending.add_argument("--until", metavar="ENTRY", help="stop all programs when this entry has ended")
    ending.add_argument("--reload", action="store_true", help="restart when a Python file changes")


def _perform(options: Options) -> int:
    commands = read_procfile(options.file)
    names = _program_names(commands, options)
    until = frozenset(names.get(options.until, ()))
    run_dir = {"ZMQCLUSTER_RUN_DIR": str(options.run_dir.absolute())} if options.run_dir else {}
    with chdir(options.file.parent):
        if options.reload:
            asyncio.run(wait_for_valid_settings(print_remark))
        policy = LaunchPolicy(stop_ms=stop_time_ms(), failures_max=FAILURES_MAX, until=until, reloads=options.reload)
        try:
            output = MergedOutput([name for copies in names.values() for name in copies])
            folder = tempfile.mkdtemp(prefix="zmqcluster-up-")
            path = os.path.join(folder, "reports")
            guardian = Guardian(ORPHAN_S, path)
            Path(path).touch()
            variables = {"PATH": search_path(folder), "PYTHONUNBUFFERED": "1", **run_dir}
        except OSError as error:
            advice = ". Each program takes two descriptors: raise `ulimit -n`" if error.errno == errno.EMFILE else ""
            raise ConfigError(f"no program was started: {error}{advice}") from None
        with closing(guardian):
            channel = f"{'job' if until else ''}:{path}"
            stages = [
                [_spec(name, commands[entry], output, channel, variables) for name in copies]
                for entry, copies in names.items()
            ]
            for text in _differences_from_foreman([commands[entry] for entry in names], is_job=bool(until)):
                output.add_note(ProgramNote(None, text))
            launcher = Launcher(stages, policy, guardian, output.add_note, UpChannel(path))
            asyncio.run(_supervise(launcher, output))
    return _conclude(launcher, output)


def _program_names(commands: Mapping[str, str], options: Options) -> dict[str, list[str]]:
    """Return the names of the programs of each entry that runs, in the order of the file."""

    def check(entry: str) -> str:
        if entry not in commands:
            raise ConfigError(f"{options.file} has no entry {entry!r}. Its entries are {', '.join(commands)}")
        return entry

    selected = [check(entry) for entry in options.words] or list(commands)
    counts = {entry: 1 for entry in commands if entry in selected}
    for scale in (each.strip() for scales in options.scale for each in scales.split(",")):
        entry, _, count = scale.partition("=")
        if not count.isdecimal() or int(count) > COPIES_MAX:
            raise ConfigError(f"--scale takes an entry and a number up to {COPIES_MAX}, as in work=4, not {scale!r}")
        if check(entry) not in selected:
            raise ConfigError(f"--scale names {entry}, which is not among the entries to run")
        counts[entry] = int(count)
    if options.until is not None and not counts.get(check(options.until)):
        raise ConfigError(f"--until names {options.until}, which is not among the entries to run")
    if not any(counts.values()):
        raise ConfigError("--scale leaves no program to run")
    return {entry: [f"{entry}.{number + 1}" for number in range(count)] for entry, count in counts.items()}


def _differences_from_foreman(commands: Sequence[str], *, is_job: bool) -> Iterator[str]:
    if os.path.isfile(".env"):
        yield ".env is not read. To use it, run `set -a; . ./.env; set +a` first"
    if "PORT" not in os.environ and any("$PORT" in each or "${PORT}" in each for each in commands):
        yield "$PORT is not set. To set it, write PORT=8000 before this command"
    if not is_job and sys.stdin is not None and sys.stdin.isatty():
        yield "the programs get no input, so a watcher that reads its input ends at once"


def _spec(name: str, command: str, output: MergedOutput, channel: str, further: Mapping[str, str]) -> ProgramSpec:
    arguments, is_shell = shell_arguments(command)
    environment = {"PS": name, CHANNEL_VARIABLE: f"{name}:{channel}", **further}
    return ProgramSpec(name, arguments, environment, output.descriptor_of(name), is_shell)


async def _supervise(launcher: Launcher, output: MergedOutput) -> None:
    loop = asyncio.get_running_loop()

    def stop_launcher() -> None:
        with suppress(RuntimeError):  # the loop is closed, so the programs have ended
            loop.call_soon_threadsafe(launcher.stop)

    output.start(on_error=stop_launcher)
    await launcher.run()


def _conclude(launcher: Launcher, output: MergedOutput) -> int:
    """Say what went wrong, print the remaining output, and return the exit code."""
    supervision = launcher.supervision
    problems = []
    if supervision.failed:
        problems.append(f"these programs have failed or were killed: {', '.join(supervision.failed)}")
    problems += supervision.audit.problems()
    for problem in problems:
        output.add_note(ProgramNote(None, problem, is_failure=True))
    output.finish(LAST_OUTPUT_S if launcher.was_signalled else None)
    if output.error is not None and output.error.errno not in READER_GONE:
        print_remark(f"zmqcluster: the output could not be written, so the programs were stopped: {output.error}")
        return FAILED
    if problems:
        return FAILED
    return INTERRUPTED if supervision.is_interrupted else DONE


UP = Command("run the programs of a Procfile, and restart those that fail", _configure, _perform)
