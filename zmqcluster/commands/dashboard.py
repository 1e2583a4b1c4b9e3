"""``dashboard``: show a running cluster in the browser.

    $ python -m zmqcluster dashboard a
    http://127.0.0.1:8571/?token=…

While a page is open, the command runs a hidden node that polls the cluster. Otherwise it sleeps.
"""

from __future__ import annotations

import argparse
from collections.abc import Awaitable, Callable
from typing import Any

from zmqcluster.commands.command import Command, Options, add_security, print_text, security_of
from zmqcluster.discovery.node_entries import list_entries
from zmqcluster.errors import ConfigError, NoProcessError
from zmqcluster.monitoring import inspect
from zmqcluster.monitoring.hidden_node import connect_to, full_name_of, run_hidden_node
from zmqcluster.runtime.extras import needs_extra
from zmqcluster.runtime.node_identity import is_command_name
from zmqcluster.transport.run_directory import RunDirectories

__all__ = ["DASHBOARD"]


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument(
        "node", nargs="?", help="full node name, or the part before its @ for a node of this host; default: any here"
    )
    options.add_argument("--port", type=int, help="default: 8571, or a free port if that is in use")
    add_security(options)


def _perform(options: Options) -> None:
    with needs_extra("dashboard"):
        from zmqcluster.dashboard import application
        from zmqcluster.web import server
    target = full_name_of(options.node or _any_node())
    security = security_of(options)

    def run(main: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
        return run_hidden_node(main, *arguments, peer=target, purpose="dashboard", **security)

    members = run(_members, target)
    server.serve(application.dashboard_app(members), run, port=options.port, on_start=print_text)


def _any_node() -> str:
    run_dirs = RunDirectories()
    for entry in list_entries(run_dirs):
        if entry.is_alive and not is_command_name(entry.name):
            return entry.name
    raise ConfigError(f"no node of this host runs in {run_dirs}: start one, or give the full name of another")


async def _members(target: str) -> list[str]:
    """Return the nodes of the cluster: ``target`` may be lost when a page is opened.

    Raises:
        ConnectionFailed: ``target`` cannot be reached.
    """
    await connect_to(target)
    try:
        peers = (await inspect.at(target).overview()).peers
    except NoProcessError:  # it runs no inspector
        return [target]
    return [target, *(peer.node for peer in peers if peer.node_type == "visible")]


DASHBOARD = Command("show a running cluster in the browser", _configure, _perform, is_endless=lambda _: True)
