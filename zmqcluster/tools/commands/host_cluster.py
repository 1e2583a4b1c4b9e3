"""The cluster's name for a command that only looks, so that it works in any folder. Nodes list theirs on their host."""

from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.network.node_identity import is_command_name
from zmqcluster.network.transport.node_entry import list_entries
from zmqcluster.runtime.node_options import OPTIONS
from zmqcluster.tools.commands.command import Options, security_of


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
