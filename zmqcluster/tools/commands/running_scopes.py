"""The check that some node runs the scope that a command names, which may be mistyped."""

import asyncio

from zmqcluster.cluster.pubsub.topics import KIND
from zmqcluster.errors import ClusterError, ConfigError, UsageError
from zmqcluster.network.transport.node_entry import list_entries
from zmqcluster.network.transport.run_directory import OTHER_USERS, RunDirectories
from zmqcluster.tools.monitoring import inspect


def nodes_of_this_host() -> list[str]:
    return [entry.name for entry in list_entries(RunDirectories()) if entry.is_alive]


def required_nodes_of_this_host(how_to_name: str = "with --node") -> list[str]:
    """Raises ConfigError if there is none."""
    run_dirs = RunDirectories()
    names = [entry.name for entry in list_entries(run_dirs) if entry.is_alive]
    if not names:
        raise ConfigError(
            f"no node of this host runs in {run_dirs}: start one, or name one {how_to_name}. "
            f"If your programs only dial a node, name that one; {OTHER_USERS}"
        )
    return names


async def check_scope(scope: str, nodes: list[str]) -> None:
    """Raise if none of ``nodes`` runs the PubSub. One that does not answer may run it."""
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
