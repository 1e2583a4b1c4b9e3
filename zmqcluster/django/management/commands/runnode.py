"""``manage.py runnode``: the command ``node``, with Django set up, and with the project's tasks.

The project reaches the cluster through a *client*, which the option ``CLIENT`` of its task backend may name. In this
process the client starts no node, and uses that of the command. If ``--app`` names the client, the node also runs the
client's *parts*: the workers, limits and other objects that were passed to ``zc.client``.
"""

import asyncio
import logging
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from functools import partial
from typing import Any

from django.core.cache import caches
from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from zmqcluster.core import current_scheduler
from zmqcluster.django.backend import the_backend
from zmqcluster.django.command_line import suggest_manage_py
from zmqcluster.durable.limits.limit import Limit
from zmqcluster.durable.workers.api import Workers
from zmqcluster.durable.workers.waker import PREFIX
from zmqcluster.errors import ClusterError, ConfigError, NameInUse, NoProcessError
from zmqcluster.program.background import use_this_node
from zmqcluster.program.client import parts_of
from zmqcluster.program.settings import find_settings
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.phase import phase_of
from zmqcluster.tools.commands.command import FAILED, WRONG
from zmqcluster.tools.commands.node import NODE, perform_node

log = logging.getLogger("zmqcluster.durable")

NAME = "django@127.0.0.1"
SECOND_NODE = "A second node on this host needs a name of its own, as in: manage.py runnode second@127.0.0.1"
JOIN_S = 10.0  # for the other nodes to start and connect
ANSWER_S = 5.0
WARNING = (
    "no node of this cluster runs %s, which CLIENT lists: calls to them fail, and their jobs and mail wait. "
    "To run all that CLIENT lists, start a node with: runnode --app %s"
)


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


# --- the warning about workers and limits that the project's client lists, and that no node runs


async def warn_of_unhosted(parts: Sequence[object], app: str) -> None:
    """Service of a node that checks once, after its start. ``app`` is the value of ``--app`` that runs the parts."""
    await asyncio.sleep(JOIN_S)
    while phase_of(current_scheduler()) == "starting":
        await asyncio.sleep(JOIN_S)
    durable = [part for part in parts if isinstance(part, Workers | Limit)]
    unhosted = [_described(part) for part in durable if not await _is_hosted(part)]
    if unhosted and phase_of(current_scheduler()) == "running":
        log.warning(WARNING, ", ".join(unhosted), app)


def _described(part: Workers[Any] | Limit) -> str:
    return f"the limit {part.name!r}" if isinstance(part, Limit) else f"the workers {part.names.scope!r}"


async def _is_hosted(part: Workers[Any] | Limit) -> bool:
    workers = part._workers if isinstance(part, Limit) else part
    members = [node().name, *node().nodes_without_clients()]
    return any(await asyncio.gather(*(_may_host(member, workers.names.scope) for member in members)))


async def _may_host(member: str, kind: str) -> bool:
    """Only a host has the waker of a kind."""
    try:
        await current_scheduler().call((PREFIX + kind, member), (), ANSWER_S, "$get_statistics")
    except NoProcessError:
        return False
    except ClusterError:  # a busy node is no reason for a false warning
        return True
    return True
