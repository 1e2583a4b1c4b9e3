"""``Lineage``: the place of a server in its supervision tree, by which its next instance is recognised."""

from collections.abc import Hashable
from typing import Any, NamedTuple

from zmqcluster.core import current_scheduler, monitor, receive
from zmqcluster.ids import Pid


class Lineage(NamedTuple):
    """The place of a server in its supervision tree.

    Attributes:
        path: The same for all instances of the server. It ends at a cluster supervisor, so it is the same on any node.
        ancestors: The servers above it, up to that supervisor. None stands for a process that is no server.
        may_move: Whether the last of them is a cluster supervisor or a shard, and ``path`` holds on other nodes.
        replica: This node's server of the cluster supervisor above it, if there is one.
    """

    path: tuple[Hashable, ...]
    parent: Pid | None
    ancestors: tuple[Any, ...]
    may_move: bool
    replica: Any = None

    @property
    def expects_restart(self) -> bool:
        """Whether a supervisor above the server is stopping its children because of a failure."""
        return any(getattr(each, "_expects_restart", False) for each in self.ancestors)

    @property
    def successors(self) -> list[str]:
        """The other nodes to which a cluster supervisor can move the server."""
        return [] if self.replica is None else list(self.replica.successors)

    async def until_successors_exit(self) -> None:
        """Run this as a process. ``successors`` is not updated once ``replica`` has exited."""
        monitors = [monitor((self.replica._name, node)) for node in self.successors]
        for _ in monitors:
            await receive()

    def restart_type_of(self, pid: Pid) -> str | None:
        """Return that of the server, unless it has no supervisor, or its supervisor has stopped it."""
        supervisor: Any = self.ancestors[0] if self.ancestors else None
        return supervisor._restart_type_of(pid) if hasattr(supervisor, "_restart_type_of") else None


class ChildProcess(NamedTuple):
    """What only a running process tells of its place. ``step`` has the name of its class, and its own names."""

    pid: Pid
    parent: Pid | None
    step: tuple[Hashable, ...]

    def lineage(self) -> Lineage:
        """This also works at the end of the process, until its supervisor is notified."""
        pid, parent, step = self
        if parent is None:
            return Lineage(step, None, (), may_move=False)
        above: Any = current_scheduler().server_of(parent)
        if hasattr(above, "child_id_of"):
            path = (step[0], above.child_id_of(pid), getattr(above, "_name", ""))
            replica = above if hasattr(above, "successors") else lineage_of(parent).replica  # that of a shard
            return Lineage(path, parent, (above,), may_move=True, replica=replica)
        if hasattr(above, "_id_of_supervised_child"):
            step += (above._id_of_supervised_child(pid),)
        is_anonymous = hasattr(above, "_first_pid_of") and len(self.step) == 1
        if is_anonymous:  # nothing identifies the child of a DynamicSupervisor on another node
            step += (above._first_pid_of(pid),)
        rest = lineage_of(parent)
        may_move = rest.may_move and not is_anonymous
        return Lineage((*step, *rest.path), parent, (above, *rest.ancestors), may_move, rest.replica)


def child_of(pid: Pid) -> ChildProcess:
    scheduler = current_scheduler()
    described = scheduler.describe(pid) or {}
    step = (type(scheduler.server_of(pid)).__qualname__, *described.get("names", ()))
    return ChildProcess(pid, described.get("parent"), step)


def lineage_of(pid: Pid) -> Lineage:
    return child_of(pid).lineage()
