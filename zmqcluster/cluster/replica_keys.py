"""Keys in ``node_local`` of the protocol cores of a node's replicas.

As a plain string, a key is also the name of the replica's process and its gossip topic. The cores are imported for
their types alone, so monitoring can list them without importing features that the program does not use.
"""


from zmqcluster.errors import ConfigError
from zmqcluster.network.wire.frames import TOPIC_BYTES_MAX
from zmqcluster.support.node_local import ScopedKeys
lazy from zmqcluster.cluster.groups.protocol.memberships import Memberships
lazy from zmqcluster.cluster.groups.protocol.presences import Presences
lazy from zmqcluster.cluster.registry.protocol.unique_names import UniqueNames
lazy from zmqcluster.cluster.strong_registry.protocol.held_names import HeldNames
lazy from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import ReplicatedSupervisor

GROUPS: ScopedKeys[Memberships] = ScopedKeys("zmqcluster.groups:")
PRESENCES: ScopedKeys[Presences] = ScopedKeys("zmqcluster.presence:")
REGISTRIES: ScopedKeys[UniqueNames] = ScopedKeys("zmqcluster.registry:")
STRONG_REGISTRIES: ScopedKeys[HeldNames] = ScopedKeys("zmqcluster.strong:")
SUPERVISORS: ScopedKeys[ReplicatedSupervisor] = ScopedKeys("zmqcluster.supervisor:")


def replica_name(prefix: str, scope: str, what: str) -> str:
    """Return the name under which replicas of ``scope`` are registered on their nodes.

    Raises:
        ConfigError: ``scope`` is not a string, is empty, or is too long for a gossip topic.
    """
    if not isinstance(scope, str) or not scope:
        raise ConfigError(f"{what} is named by a non-empty string, not {scope!r}")
    name = prefix + scope
    if len(name.encode()) > TOPIC_BYTES_MAX:
        raise ConfigError(f"the name of {what} has at most {TOPIC_BYTES_MAX - len(prefix)} bytes: {scope[:40]!r}...")
    return name
