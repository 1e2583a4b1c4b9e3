"""``dashboard``: show a running cluster in the browser.

    $ python -m zmqcluster dashboard a
    http://127.0.0.1:8571/?token=…

If no program runs yet, it waits for one. While a page is open, it runs a hidden node that polls the cluster.
Otherwise it sleeps.
"""

import argparse
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from zmqcluster.errors import CallTimeout, ConnectionFailed, NoProcessError
from zmqcluster.ids import NodeName
from zmqcluster.network.node_identity import is_command_name
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.extras import needs_extra
from zmqcluster.tools.commands.chosen_cluster import nodes_of_this_host, security_to_watch
from zmqcluster.tools.commands.command import Command, Options, add_security, print_remark, print_text
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.hidden_node import (
    connect_to,
    full_name_of,
    nodes_called,
    run_hidden_node,
    with_unconnected_programs,
)

LOOK_AGAIN_S = 0.5


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument(
        "node", nargs="?", help="full node name, or the part before its @ for a node of this host; default: any here"
    )
    options.add_argument("--port", type=int, help="default: 8571, or a free port if that is in use")
    add_security(options)


def _perform(options: Options) -> None:
    with needs_extra("dashboard"):
        from zmqcluster.tools.dashboard import application
        from zmqcluster.tools.web import server
    has_waited = False
    while True:
        targets = _targets(options.node)
        security = security_to_watch(options, None if options.node is None else next(iter(targets), options.node))
        if (found := _first_answer(targets, partial(_members_of, security))) is not None:
            break
        if not has_waited:
            has_waited = True
            print_remark(_waiting_text(options.node))
        time.sleep(LOOK_AGAIN_S)
    target, members = found
    run = partial(run_hidden_node, peer=target, purpose="dashboard", **security)
    server.serve(application.dashboard_app(members), run, port=options.port, on_start=print_text)


def _targets(name: str | None) -> list[NodeName]:
    """Return the node with this name if it runs, by default all of this host."""
    if name is None:
        return [NodeName.parse(each) for each in nodes_of_this_host() if not is_command_name(each)]
    return [full_name_of(name)] if "@" in name or nodes_called(name) else []


def _first_answer(
    targets: list[NodeName], members_of: Callable[[NodeName], list[str] | None]
) -> tuple[NodeName, list[str]] | None:
    """Return the first target that answers, and its members. None: none runs. If all fail, raise the first error."""
    errors = []
    for target in targets:
        try:
            members = members_of(target)
        except (ConnectionFailed, CallTimeout) as error:
            errors.append(error)
        else:
            if members is not None:
                return target, members
    if errors:
        raise errors[0]
    return None


def _waiting_text(name: str | None) -> str:
    if name is None:
        return "waiting for a program: no node or Bus of this user runs on this host yet"
    return f"waiting for {name!r}, which does not run yet"


def _members_of(security: dict[str, Any], target: NodeName) -> list[str] | None:
    return run_hidden_node(_members, target, peer=target, purpose="dashboard", **security)


async def _members(target: str) -> list[str] | None:
    """Return the nodes of the cluster: ``target`` may be lost when a page is opened. None: it does not run.

    Raises:
        ConnectionFailed: ``target`` cannot be reached for another reason, such as its cookie.
    """
    try:
        await connect_to(target)
    except ConnectionFailed:
        links = node().links
        if links is not None and links.is_port_closed(target):
            return None
        raise
    try:
        peers = (await inspect.at(target).overview()).peers
    except NoProcessError:  # it runs no inspector
        return [target]
    return with_unconnected_programs([target, *(peer.node for peer in peers if peer.node_type == "visible")])


DASHBOARD = Command("show a running cluster in the browser", _configure, _perform, is_endless=lambda _: True)
