"""``top``: show the processes of a running node; see ``monitoring.top``."""

import argparse
import sys
from importlib.util import find_spec

from zmqcluster.errors import ConfigError
from zmqcluster.tools.commands.chosen_cluster import security_to_watch
from zmqcluster.tools.commands.command import EVERY_S, Command, Options, add_security, print_text
from zmqcluster.tools.monitoring.hidden_node import full_name_of
from zmqcluster.tools.monitoring.top import top
lazy from zmqcluster.tools.monitoring.top_screen import top_screen


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("node", help="full node name, or the part before its @ for a node of this host")
    options.add_argument("--once", action="store_true", help="print one screen and exit")
    options.add_argument("--every", type=float, default=EVERY_S, metavar="SECONDS", help="refresh interval")
    options.add_argument("--plain", action="store_true", help="print text even if textual is installed")
    add_security(options)


def _perform(options: Options) -> None:
    if not options.every > 0:
        raise ConfigError(f"--every takes a number of seconds greater than 0, not {options.every}")
    security = security_to_watch(options, full_name_of(options.node))
    if not options.plain and not options.once and _has_textual_terminal():
        top_screen(options.node, every_s=options.every, **security)
        return
    top(
        options.node,
        lambda text: print_text(*text.split("\n"), is_repeated=not options.once),
        every_s=None if options.once else options.every,
        **security,
    )


def _has_textual_terminal() -> bool:
    """Whether textual is installed, and stdin, stdout and stderr are terminals."""
    streams = (sys.stdin, sys.stdout, sys.stderr)
    return find_spec("textual") is not None and all(stream is not None and stream.isatty() for stream in streams)


TOP = Command("show the processes of a running node", _configure, _perform, is_endless=lambda options: not options.once)
