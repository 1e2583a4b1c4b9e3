"""Presence tracking for topics, like Phoenix.Presence: ``Presence``.

    chat, online = PubSub("chat"), Presence("online", pubsub=PubSub("chat"))      # both in the children, on each node
    chat.subscribe("room:7")
    online.track("room:7", "ada", {"device": "phone"})   # the running process is present until it exits
    online.list("room:7")                                # {"ada": [Tracked(pid, {"device": "phone"}, ref)]}

Tracking and listing read and write this node's memory, with no message and no ``await``. Subscribers of a topic receive
its changes as ``PresenceDiff(topic, joins, leaves)`` from the replica of their own node. When a node is lost its
presences leave, and they join again when it comes back. A process that subscribes and lists with no ``await`` in
between misses nothing and sees nothing twice.

A presence is written on the node of its process. To change one from another node, send a request to the process.
Source: Phoenix.Presence and Phoenix.Tracker. There is no separate down period: presences leave at nodedown.
"""

from contextlib import suppress
from typing import Any

from zmqcluster.cluster.groups.protocol.presences import PresenceDiff, Presences, Tracked
from zmqcluster.cluster.map_replica import MapReplica, pause_writer
from zmqcluster.cluster.pubsub.handle import PubSub
from zmqcluster.cluster.replica import notify_replica, replica_core
from zmqcluster.cluster.replica_keys import PRESENCES, replica_name
from zmqcluster.core import current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, NoProcessError, NotInProcess, UsageError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.server.start import start_server
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import is_alive

PREFIX = PRESENCES.prefix  # of the names under which replicas are registered

TrackedList = list[Tracked]  # ``list`` is a method of Presence
Effects = list[Effect]


class PresenceServer(MapReplica):
    """The replica of one scope on one node."""

    BATCH_S = 0.001  # other nodes see a change a millisecond later, and many changes share one message

    def init(self, name: str, pubsub: PubSub | None) -> None:
        self._pubsub = pubsub
        if pubsub is not None:
            pubsub.subscribers("")  # raises UsageError if the PubSub does not run here
        self.run_map(name, Presences(current_pid(), digest_ms=node().timing.digest_ms))

    def on_event(self, event: Any) -> None:
        if isinstance(event, PresenceDiff):
            publish_diff(self._pubsub, event)
        else:
            super().on_event(event)


def publish_diff(pubsub: PubSub | None, diff: PresenceDiff) -> None:
    if pubsub is not None:
        with suppress(UsageError):  # the PubSub is restarting, and its subscribers have exited with it
            pubsub.local_broadcast(diff.topic, diff)


class Presence:
    """Tracks who is online in a topic, such as users or devices, with metadata and across all nodes.

    List the object among the children of a supervisor to start this node's replica. Each presence belongs to a process,
    and ends when that process exits. Topics and keys are strings. Methods raise ``UsageError`` on a node where the
    replica is not running.

    Example::

        presence.track("room:1", "ada", {"typing": False})
        assert list(presence.list("room:1")) == ["ada"]

    Args:
        scope: The name of this ``Presence``, which must be the same on all participating nodes.
        pubsub: A ``PubSub`` whose subscribers to a topic receive a ``PresenceDiff`` for each change of that topic. List
            it before this object among the children. By default changes are not published.
    """

    __slots__ = ("_key", "_name", "pubsub", "scope")

    def __init__(self, scope: str, *, pubsub: PubSub | None = None) -> None:
        if pubsub is not None and not isinstance(pubsub, PubSub):
            raise ConfigError(f"pubsub is a PubSub, not {pubsub!r}")
        self._name = replica_name(PREFIX, scope, "a Presence")
        self._key = PRESENCES[scope]
        self.pubsub = pubsub
        self.scope = scope

    def child_spec(self) -> ChildSpec:
        """Return the ``ChildSpec`` with which a supervisor starts this object. Supervisors call this method themselves.
        """
        return ChildSpec(self._name, PresenceServer, (self._name, self.pubsub), name=self._name)

    async def start_link(self) -> Presence:
        """Start this node's replica without a supervisor, linked to the current process.

        Returns:
            This object.
        Raises:
            AlreadyStarted: It is already running on this node.
        """
        await start_server(PresenceServer, (self._name, self.pubsub), {}, name=self._name, link=True)
        return self

    # --- write: processes of this node

    def track(self, topic: str, key: str, meta: Any = None, pid: Pid | None = None) -> int:
        """Mark a process as present in a topic. This node sees the change when the call returns, and other nodes a
        moment later.

        Args:
            topic: The topic, such as a chat room.
            key: Who is present, such as a user's id.
            meta: Metadata that others can see. Keep it small, because every node stores it. Defaults to None.
            pid: The process. Defaults to the current process.
        Returns:
            The ref of this presence, as in ``Tracked.ref``.
        Raises:
            AlreadyTracked: The process is already present under this topic and key.
            NoProcessError: The process has exited.
            ConfigError: The process belongs to another node, or the topic or the key is not a string.
            EncodeError: The metadata cannot be encoded.
        """
        core, own = self._core(), _own(pid)
        _check_names(topic, key)
        if not is_alive(own):
            raise NoProcessError(own)
        ref, effects = core.track(topic, key, own, meta)
        self._written(effects)
        return ref

    def update(self, topic: str, key: str, meta: Any, pid: Pid | None = None) -> int:
        """Change the metadata of a presence. Subscribers receive one ``PresenceDiff`` with a leave and a join.

        Args:
            topic: The topic, such as a chat room.
            key: Who is present, such as a user's id.
            meta: The new metadata, or a function that is called immediately with the old metadata and returns the new.
            pid: The process. Defaults to the current process.
        Returns:
            The new ref of the presence.
        Raises:
            NotTracked: The process is not present under this topic and key.
            ConfigError: The process belongs to another node. Nothing was changed.
            EncodeError: The metadata cannot be encoded. Nothing was changed.
        """
        change = meta if callable(meta) else lambda _: meta
        ref, effects = self._core().update(topic, key, _own(pid), change)
        self._written(effects)
        return ref

    def untrack(self, topic: str, key: str, pid: Pid | None = None) -> bool:
        """Remove one presence of a process, and return whether it existed.

        Args:
            topic: The topic, such as a chat room.
            key: Who is present, such as a user's id.
            pid: The process. Defaults to the current process.
        """
        was_there, effects = self._core().untrack(topic, key, _own(pid))
        if was_there:
            self._written(effects)
        return was_there

    def untrack_all(self, pid: Pid | None = None) -> None:
        """Remove all presences of a process, as if it had exited.

        Args:
            pid: The process. Defaults to the current process.
        """
        self._written(self._core().untrack_all(_own(pid)))

    # --- read

    def list(self, topic: str) -> dict[str, TrackedList]:
        """Return who is present in a topic on all nodes, according to this node's replica.

        Args:
            topic: The topic.
        Returns:
            A dict that maps each key to a list of ``Tracked``, with one entry for each process.
        """
        return self._core().present(topic)

    def get_by_key(self, topic: str, key: str) -> TrackedList:
        """Return a list of ``Tracked``, with one entry for each process that is present under a topic and key. The list
        may be empty.

        Args:
            topic: The topic, such as a chat room.
            key: Who is present, such as a user's id.
        """
        return self._core().get_by_key(topic, key)

    def __repr__(self) -> str:
        return f"Presence({self.scope!r})"

    # --- internal

    def _core(self) -> Presences:
        return replica_core(self._key)

    def _written(self, effects: Effects) -> None:
        for effect in effects:
            assert isinstance(effect, Emit)
            publish_diff(self.pubsub, effect.event)
        notify_replica(self._name)
        if self._core().has_slow_reader:
            pause_writer(self._name)


def _own(pid: Pid | None) -> Pid:
    here = current_scheduler().node
    try:
        own = current_pid() if pid is None else pid
    except NotInProcess as error:
        error.add_note(
            "In a plain asyncio task pass pid=messages.pid, in `async with pubsub.listen(topic) as messages`"
        )
        raise
    if not isinstance(own, Pid) or own.node != here:
        raise ConfigError(f"{own!r} is not a process of {here}: a presence is written on the node of its process")
    return own


def _check_names(topic: Any, key: Any) -> None:
    if not isinstance(topic, str) or not isinstance(key, str):
        raise ConfigError(f"a topic and a key are strings, not {topic!r} and {key!r}")
