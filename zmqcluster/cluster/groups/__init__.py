"""Process groups, and presence."""

from zmqcluster.cluster.groups.handle import Groups, GroupsServer

__all__ = ["Groups", "GroupsServer"]
