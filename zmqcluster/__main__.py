"""Command line: ``python -m zmqcluster COMMAND``, or ``zmqcluster COMMAND`` if the package is installed.

Each command is a module of ``commands``, and is listed in tools/commands/all_commands.py. The exit codes are in
docs/reference/command-line.md.
"""

import argparse
import contextlib
import io
import logging
import os
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from zmqcluster.errors import ClusterError, ConfigError
from zmqcluster.network.transport.run_directory import TEMPORARY_DIRECTORY
from zmqcluster.stores.store_address import without_password
from zmqcluster.support.constants import VERSION
from zmqcluster.support.shown_text import printable
from zmqcluster.tools.commands.command import (
    DONE,
    FAILED,
    INTERRUPTED,
    WRONG,
    Command,
    Options,
    print_remark,
    writes_utf_8,
)
from zmqcluster.tools.commands.node import NODE
from zmqcluster.tools.commands.selection import parse_words
lazy from zmqcluster.tools.commands.all_commands import GROUPS
lazy from zmqcluster.tools.commands.up import UP

RUN_DIR = "ZMQCLUSTER_RUN_DIR"


def main(
    arguments: Sequence[str] | None = None,
    around: Callable[[Options], contextlib.AbstractContextManager[object]] = contextlib.nullcontext,
) -> int:
    """Run a command and return its exit code; without arguments print the list of commands.

    The command runs inside ``around(options)``, with which ``manage.py`` applies the settings of its project.
    """
    _replace_closed_streams()
    arguments = sys.argv[1:] if arguments is None else arguments
    parser = _parser(_groups(arguments[0] if arguments else None))
    if not arguments:
        parser.exit(WRONG, parser.format_help())
    options, unknown = parse_words(parser, arguments)
    if unknown:  # such as the address of a store, after a misspelt option
        parser.error(f"unrecognized arguments: {printable(' '.join(map(without_password, unknown)))}")
    if isinstance(sys.stdout, io.TextIOWrapper) and not writes_utf_8():
        sys.stdout.reconfigure(errors="backslashreplace")
    options.command_line = arguments  # for a command that runs itself again, and for tools/commands/selection.py
    try:
        with run_dir_of(options), around(options), _without_own_stalls(options.command):
            return _command(options.command).perform(options) or DONE
    except ClusterError as error:
        print_remark(f"zmqcluster: {error}")
        return WRONG if isinstance(error, ConfigError) else FAILED
    except KeyboardInterrupt:
        return DONE if _command(options.command).is_endless(options) else INTERRUPTED
    except BrokenPipeError:  # the reader, such as `head`, has closed the pipe
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return DONE


def _replace_closed_streams() -> None:
    """Discard the output to a stream that the shell has closed, as with ``>&-``."""
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.open(os.devnull, os.O_WRONLY), "w", encoding="utf-8", closefd=False))  # noqa: SIM115


@contextlib.contextmanager
def run_dir_of(options: Options) -> Iterator[None]:
    """Set the environment variable of the run directory to that of the options, while a command runs.

    Without the option and the variable, a command with a cluster of its own gets a new directory.
    """
    before = os.environ.get(RUN_DIR)
    with contextlib.ExitStack() as stack:
        if options.run_dir is not None:
            os.environ[RUN_DIR] = str(options.run_dir)
        elif before is None and _command(options.command).has_own_cluster:
            parent = TEMPORARY_DIRECTORY if os.access(TEMPORARY_DIRECTORY, os.W_OK) else None  # $TMPDIR may be too long
            os.environ[RUN_DIR] = stack.enter_context(tempfile.TemporaryDirectory(prefix="zmqcluster-run-", dir=parent))
        try:
            yield
        finally:
            os.environ.pop(RUN_DIR, None)
            if before is not None:
                os.environ[RUN_DIR] = before


@contextlib.contextmanager
def _without_own_stalls(command: str) -> Iterator[None]:
    """Hide the reports of a blocked loop. Only ``node`` runs the user's code: in the others, the host is just busy."""

    def is_shown(record: logging.LogRecord) -> bool:
        return command == "node" or record.module != "loop_watchdog"

    log = logging.getLogger("zmqcluster.node")
    log.addFilter(is_shown)
    try:
        yield
    finally:
        log.removeFilter(is_shown)


def _groups(first_word: str | None) -> Mapping[str, Mapping[str, Command]]:
    """Return the commands that a command line can mean, by the titles of their groups.

    ``node`` and ``up`` do without the others, because those import durable workers, which a program may not use.
    """
    if first_word == "node":
        return {"": {"node": NODE}}
    if first_word == "up":
        return {"": {"up": UP}}
    return GROUPS


def _command(name: str) -> Command:
    return next(group[name] for group in _groups(name).values() if name in group)


def _parser(groups: Mapping[str, Mapping[str, Command]]) -> argparse.ArgumentParser:
    lists = (
        "\n".join([f"{title}:", *(f"  {name:<11}{command.about}" for name, command in group.items())])
        for title, group in groups.items()
    )
    parser = argparse.ArgumentParser(
        prog="zmqcluster",
        description="Runs and inspects the programs and nodes of zmqcluster.",
        epilog="\n\n".join(lists),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("--version", action="version", version=f"zmqcluster {VERSION}")
    subparsers = parser.add_subparsers(dest="command", required=True, metavar="command", help="one of those below")
    for name, command in (each for group in groups.values() for each in group.items()):
        options = subparsers.add_parser(name, allow_abbrev=False)
        options.add_argument("--run-dir", type=Path, metavar="FOLDER", help="run directory, instead of the default")
        command.configure(options)
    return parser


if __name__ == "__main__":
    sys.exit(main())
