"""Validation of ``Workers(..., shards=)``."""

from __future__ import annotations

from typing import Any

from zmqcluster.cluster.supervisor.handle import ClusterSupervisor, ManyOptions
from zmqcluster.cluster.supervisor.make_spec import ChildSettings
from zmqcluster.cluster.supervisor.protocol.placement import Affinity, OnLabels
from zmqcluster.cluster.workers.shards.restarts import MAX_RESTARTS, MAX_SECONDS
from zmqcluster.cluster.workers.starter import SHUTDOWN_S
from zmqcluster.errors import ConfigError

__all__ = ["SHARDS_MAX", "check_shards"]

SHARDS_MAX = 65_536  # every node has a record and a name of each shard


def check_shards(shards: object, server: type[Any], supervisor: ClusterSupervisor, options: ManyOptions) -> None:
    """Raise ConfigError unless these workers can run in shards. ``ensure`` never sees their options."""
    if type(shards) is not int or not 1 <= shards <= SHARDS_MAX:
        raise ConfigError(f"shards is None, or an int from 1 to {SHARDS_MAX}, such as 1024; not {shards!r}")
    placement: object = supervisor.distribution
    while placement is not None:
        if isinstance(placement, Affinity) or (isinstance(placement, OnLabels) and placement.depends_on_child):
            raise ConfigError(
                f"{placement!r} places each worker by its key, but with shards= a worker runs on the node of its "
                'shard. Remove shards=, or give all workers the same labels: OnLabels("gpu")'
            )
        placement = getattr(placement, "among", None)
    limit = options.get("max_restarts", MAX_RESTARTS), options.get("max_seconds", MAX_SECONDS)
    ChildSettings(
        server.__name__, server, options.get("restart", "transient"), options.get("shutdown_s", SHUTDOWN_S), *limit
    )
