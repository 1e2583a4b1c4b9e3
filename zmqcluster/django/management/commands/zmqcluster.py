"""``manage.py zmqcluster``: the command line, with Django set up, and with the settings of the project's client."""

import os
import sys
from argparse import REMAINDER, ArgumentParser
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from zmqcluster.__main__ import main
from zmqcluster.django.backend import the_backend
from zmqcluster.django.command_line import split_django_options, suggest_manage_py
from zmqcluster.network.discovery.local import Local
from zmqcluster.network.transport.node_entry import list_entries
from zmqcluster.network.transport.run_directory import RunDirectories
from zmqcluster.program.background import Background
from zmqcluster.program.settings import PARSERS, Setting, find_settings, overriding_settings
from zmqcluster.runtime.current_node import node
from zmqcluster.tools.commands.command import Options, print_remark

SHARED = (PARSERS.keys() | {"cookie"}) - {"name", "listen", "hidden"}  # those three describe a single node
# These ask the nodes of this host unless one is named.
DEFAULT_TO_THIS_HOST = ("ls", "call", "tap", "topics", "upgrade", "dashboard")


class Command(BaseCommand):
    help = "Runs a command of zmqcluster, such as jobs, with the store and the cluster of TASKS."
    requires_system_checks = []

    def run_from_argv(self, argv: list[str]) -> None:
        """Django's parser is left out: it would take ``--help``, ``--version``, and ``--force`` for its own."""
        suggest_manage_py(argv)
        _, words = split_django_options(argv[2:])
        sys.exit(main(words, _project_settings))

    def print_help(self, prog_name: str, subcommand: str) -> None:
        main(["--help"])

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("args", nargs=REMAINDER)

    def handle(self, *words: str, **_: Any) -> None:
        """For ``call_command``."""
        if code := main(words, _project_settings):
            raise CommandError(f"the command {words[0]} has ended with the exit code {code}", returncode=code)


@contextmanager
def _project_settings(options: Options) -> Iterator[None]:
    """The client's arguments take precedence over the environment, as they do in the client. Raises ConfigError."""
    backend = the_backend()
    client = backend.parsed_options.client
    source = backend.options.get("CLIENT", "TASKS")
    given = {name: value for name, value in client._given.options.items() if name in SHARED and value is not None}
    if isinstance(store := given.get("store"), os.PathLike):
        given["store"] = os.fspath(store)
    with overriding_settings({name: Setting(value, source) for name, value in given.items()}):
        if _needs_a_node(options):
            options.node = _discover_node(client)
        client.stop()  # an import may have used it too, and a command runs a node of its own
        yield


def _needs_a_node(options: Options) -> bool:
    """Whether the command would look for nodes on this host, although the topologies find them elsewhere."""
    if options.command not in DEFAULT_TO_THIS_HOST or options.node is not None:
        return False
    if options.command == "call" and "@" in options.server.partition("/")[0]:
        return False
    topologies = find_settings().get("topologies")
    if topologies is None or all(isinstance(each, Local) for each in topologies.value):
        return False
    return not any(entry.is_alive for entry in list_entries(RunDirectories()))


def _discover_node(client: Background) -> str | None:
    found = client.run(lambda: node().nodes_without_clients())
    if not found:
        print_remark("zmqcluster: the topologies of the project have found no node")
    return min(found, default=None)
