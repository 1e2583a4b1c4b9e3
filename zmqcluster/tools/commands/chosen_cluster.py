"""The cluster that a command looks at: its name, its nodes on this host, and whether they run a scope.

Nodes list their cluster's name on their host, so a command that only looks works in any folder, without settings.
"""

import asyncio
from typing import Any

from zmqcluster.cluster.pubsub.topics import KIND
from zmqcluster.errors import ClusterError, ConfigError, UsageError
from zmqcluster.network.node_identity import is_command_name
from zmqcluster.network.transport.node_entry import list_entries
from zmqcluster.network.transport.run_directory import OTHER_USERS, RunDirectories
from zmqcluster.runtime.node_options import OPTIONS
from zmqcluster.tools.commands.command import Options, security_of
from zmqcluster.tools.monitoring import inspect


def security_to_watch(options: Options, node: str | None = None) -> dict[str, Any]:
    """As ``security_of``. If no cluster is set, take that of ``node``, or without a node that of this host.

    Raises:
        ConfigError: this host runs several clusters, and none has the default name.
    """
    security = security_of(options)
    if "cluster" in security:
        return security
    running = [each for each in list_entries() if each.is_alive and not is_command_name(each.name)]
    clusters = sorted({each.cluster for each in running if each.cluster is not None and node in (None, each.name)})
    if not clusters or OPTIONS["cluster"].default in clusters:
        return security
    if len(clusters) > 1:
        raise ConfigError(f"this host runs the clusters {', '.join(map(repr, clusters))}: choose one with --cluster")
    return {**security, "cluster": clusters[0]}


def nodes_of_this_host() -> list[str]:
    return [entry.name for entry in list_entries(RunDirectories()) if entry.is_alive]


def required_nodes_of_this_host(how_to_name: str = "with --node") -> list[str]:
    """As ``nodes_of_this_host``, but raises ConfigError if no node runs."""
    run_dirs = RunDirectories()
    names = [entry.name for entry in list_entries(run_dirs) if entry.is_alive]
    if not names:
        raise ConfigError(
            f"no node of this host runs in {run_dirs}: start one, or name one {how_to_name}. "
            f"If your programs only dial a node, name that one; {OTHER_USERS}"
        )
    return names


async def check_scope(scope: str, nodes: list[str]) -> None:
    """Raise if none of ``nodes`` runs the PubSub ``scope``. A node that does not answer may run it."""
    if not nodes:
        raise UsageError("no node could be reached")
    answers = await asyncio.gather(*map(_scopes_of, nodes))
    if any(scopes is None or scope in scopes for scopes in answers):
        return
    others = sorted({each for scopes in answers for each in scopes or ()})
    hint = f"the scopes are {', '.join(map(repr, others))}" if others else "nor any other"
    raise ConfigError(f"no node runs the PubSub {scope!r}; {hint}")


async def _scopes_of(name: str) -> list[str] | None:
    try:
        registries = await inspect.at(name).registries()
    except ClusterError:
        return None
    return [each.name.removeprefix(f"{KIND}:") for each in registries if each.name.startswith(f"{KIND}:")]
