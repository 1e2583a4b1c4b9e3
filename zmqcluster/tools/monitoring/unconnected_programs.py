"""The Buses of one host connect only on need, so a tool that follows the peers of one would miss the others."""

from collections.abc import Collection, Iterable, Mapping

from zmqcluster.ids import NodeName
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.network.transport.node_entry import NodeEntry, list_entries
from zmqcluster.network.transport.run_directory import is_of_this_host
from zmqcluster.runtime.current_node import node as own_node
from zmqcluster.tools.monitoring.node_overview import Overview


def runs_on_this_host(nodes: Collection[str]) -> bool:
    """Return whether the notes of this host may concern a cluster with these nodes. Its name is often the default."""
    own_host = own_node().name.host
    if not nodes or any(is_of_this_host(NodeName.parse(each), own_host) for each in nodes):
        return True
    return any(each.name in nodes for each in list_entries())


def with_unconnected_programs(nodes: Iterable[str]) -> list[str]:
    """Return ``nodes``, and the programs of this host to which one of them would connect on need."""
    names = dict.fromkeys(nodes)
    if not own_node().run_directories() or not any(map(is_client_name, names)):
        return list(names)
    entries = [each for each in list_entries() if each.is_alive and each.needs is not None]
    clusters = {cluster for each in entries if each.name in names for cluster in _clusters_of(each)}
    return list(names | {each.name: None for each in entries if not clusters.isdisjoint(_clusters_of(each))})


def unconnected_counts(answers: Mapping[str, Overview]) -> dict[str, int]:
    """Return for each node that has answered how many of the others it would connect to on need."""
    counts = dict.fromkeys(answers, 0)
    if not own_node().run_directories() or not any(map(is_client_name, answers)):
        return counts
    entries = [each for each in list_entries() if each.name in answers and each.needs is not None]
    clusters = {each.name: set(_clusters_of(each)) for each in entries}
    for name, own in clusters.items():
        others = clusters.keys() - {name, *(peer.node for peer in answers[name].peers)}
        counts[name] = sum(not own.isdisjoint(clusters[each]) for each in others)
    return counts


def _clusters_of(entry: NodeEntry) -> list[tuple[str | None, str]]:
    """Return the name of its cluster with each of its cookies."""
    return [(entry.bus_cluster, cookie_id) for cookie_id in entry.cookie_ids or [""]]
