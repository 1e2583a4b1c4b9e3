"""``manage.py runnode``: the command ``node``, with Django set up, and with the project's tasks.

The project reaches the cluster through a *client*, which the option ``CLIENT`` of its task backend may name. In this
process the client starts no node, and uses that of the command. If ``--app`` names the client, the node also runs the
client's *parts*: the workers, limits and other objects that were passed to ``zc.client``.
"""

import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from functools import partial
from typing import Any

from django.core.cache import caches
from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from zmqcluster.django.backend import the_backend
from zmqcluster.django.command_line import suggest_manage_py
from zmqcluster.django.unhosted import warn_of_unhosted
from zmqcluster.durable.limits.limit import Limit
from zmqcluster.errors import ClusterError, ConfigError, NameInUse
from zmqcluster.program.background import use_this_node
from zmqcluster.program.client import parts_of
from zmqcluster.program.settings import find_settings
from zmqcluster.tools.commands.command import FAILED, WRONG
from zmqcluster.tools.commands.node import NODE, perform_node

NAME = "django@127.0.0.1"
SECOND_NODE = "A second node on this host needs a name of its own, as in: manage.py runnode second@127.0.0.1"


class Command(BaseCommand):
    help = "Runs a node of zmqcluster with the project's tasks, and with the workers that --app names."

    def add_arguments(self, parser: ArgumentParser) -> None:
        NODE.configure(parser)

    def run_from_argv(self, argv: list[str]) -> None:
        suggest_manage_py(argv)
        super().run_from_argv(argv)

    def handle(self, *_: Any, **given: Any) -> None:
        try:
            code = _run(Namespace(**given))
        except ClusterError as error:
            is_default_name_taken = isinstance(error, NameInUse) and error.name == NAME
            message = f"{error} {SECOND_NODE}" if is_default_name_taken else error
            raise CommandError(message, returncode=WRONG if isinstance(error, ConfigError) else FAILED) from error
        except KeyboardInterrupt:
            return
        if code:
            sys.exit(code)


def _run(options: Namespace) -> int | None:
    """Run the node, and return its exit code. Without settings, it is where a client looks for it: on this host."""
    tasks = the_backend().parsed_options
    settings = find_settings()
    options.name = options.name or (None if "name" in settings else NAME)
    options.local = options.local or not (options.static or "topologies" in settings)

    connections.close_all()  # this thread becomes the event loop
    caches.close_all()
    tasks.client.stop()  # an import may have used it

    command = [sys.executable, *sys.orig_argv[1:]]
    children = tasks.children
    services: list[Any] = [partial(use_this_node, tasks.client)]
    if client_path := the_backend().options.get("CLIENT"):
        client_app = ":".join(client_path.rsplit(".", 1))  # in the form of --app, module:name
        parts = _without_queues(parts_of(tasks.client), children)
        if options.app == client_app:
            options.app = None
            children = [*parts, *children]
        elif options.number == 0:  # the first of --processes warns for all
            services.append(partial(warn_of_unhosted, parts, client_app))
    return perform_node(options, command, children, store=tasks.store, services=services)


def _without_queues(parts: Sequence[Any], children: Sequence[object]) -> list[Any]:
    """A client may list the limit of a queue in order to change it, and the node runs that limit already."""
    queues = {child.name for child in children if isinstance(child, Limit)}
    return [part for part in parts if not (isinstance(part, Limit) and part.name in queues)]
