"""Distributed process groups, like OTP's pg: ``Groups``.

    processors = Groups("donation_processors")           # in the children of a supervisor on each node, and as a handle
    processors.join("US-East")                           # the running process joins; other nodes see it a moment later
    processors.broadcast("US-East", ("process", 1000))   # to every member, with one message per node
    processors.pick("US-East")                           # one member, in turn: a queue group

Joining, leaving and lookups need no message and no ``await``: they read and write this node's memory, and changes go to
the other nodes at once. A process leaves its groups when it exits. Other nodes drop it when its node is lost. A process
that joins a group twice is a member twice, gets broadcasts twice, and must leave twice.

    sender ── broadcast ──> members on this node
                    └─────> each other node that has members ──> its members
Order: each member receives the messages of one sender in the order of sending, broadcasts and direct messages alike.
Source: OTP pg, also for ``scope``. Broadcast: Syn publish; one message per node: Phoenix.PubSub.
"""

import asyncio
import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, cast

from zmqcluster.cluster.groups.drain import MemberDrain, reply_after_calls, reply_after_leave
from zmqcluster.cluster.groups.protocol.memberships import Joined, Left, Memberships
from zmqcluster.cluster.groups.protocol.picker import DEFAULT_PROFILE, Candidates, NodeProfile
from zmqcluster.cluster.map_replica import CatchUp, MapReplica, pause_writer
from zmqcluster.cluster.replica import PeerMessage, notify_replica, replica_core, running_replica
from zmqcluster.cluster.replica_keys import GROUPS, replica_name
from zmqcluster.cluster.shared_keys import check_shared_key
from zmqcluster.core import Call, NoReply, Route, Scheduler, current_scheduler, get_node_local, relay_send
from zmqcluster.core import self as current_pid
from zmqcluster.errors import AlreadyStarted, ConfigError, LinkBusy, NoMember, UsageError
from zmqcluster.ids import Pid, Ref
from zmqcluster.network.protocol.effects import Effect, Emit, ReplicaJoined
from zmqcluster.network.protocol.replication.keys import Key, decode_key, encode_key
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.server.start import start_server
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.broadcasts.routes import ScopeRoutes
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.phase import phase_of, shutdown_plan
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.process import alias, is_alive, receive, unalias
from zmqcluster.runtime.subscribers import Lagged, Subscribers, publish_locally

log = logging.getLogger("zmqcluster.cluster")

KIND = "zmqcluster.groups"  # the part before the colon in the local name of every replica
LEAVING = "leaving"  # begins the call that announces the drain of one member

Pids = Pid | Iterable[Pid]


class GroupsServer(MapReplica):
    """The replica of one scope on one node."""

    BATCH_S = 0.001  # other nodes see a join a millisecond later, and many joins share one message

    def init(self, name: str, labels: tuple[str, ...] = ()) -> None:
        scheduler = current_scheduler()
        self._driver = scheduler.node_local.get(BROADCAST_DRIVER)
        if self._driver is not None:
            self._driver.interest.start(name)
        self._memberships = self.run_map(name, Memberships(current_pid(), digest_ms=node().timing.digest_ms))
        self._routes = GroupRoutes(scheduler, name, self._memberships, node().timing)
        scheduler.routes[name] = self._routes
        picker = self._memberships.picker  # after a crash, this is the picker of the previous replica
        is_stopping = phase_of(scheduler) == "stopping"
        is_picking = picker.profile_of(scheduler.node).is_picking
        picker.set_profile(scheduler.node, NodeProfile(labels, is_stopping, is_picking))
        self._missing_labels: set[str] = set()  # the labels that the log has named
        self._drain = MemberDrain(name.partition(":")[2], self._memberships, self._announce_stop)
        shutdown_plan(scheduler).drains[name] = self._drain.begin

    def handle_call(self, request: Any, caller: Call) -> Any:
        """Take the profile of a peer that stops, or confirm that one member has left; see drain.py."""
        match request:
            case (str() as kind, str() | bytes() as group, Pid() as member) if kind == LEAVING:
                if member in self._memberships.view.get(group, {}).get(member.node, ()):
                    self.handle_info(CatchUp(member.node))
                self._scheduler.spawn(reply_after_leave(caller, self._memberships, group, member))
                return NoReply()
        if not isinstance(request, PeerMessage) or not isinstance(request.node, str):
            return super().handle_call(request, caller)
        self.handle_info(request)
        self._scheduler.spawn(reply_after_calls(caller, request.node, list(self._memberships.picker.groups)))
        return NoReply()

    def remove_core(self) -> None:
        super().remove_core()
        del shutdown_plan(self._scheduler).drains[self._name]

    def on_core_removed(self) -> None:
        super().on_core_removed()
        self._scheduler.routes.pop(self._name, None)
        if self._driver is not None:
            self._driver.interest.stop(self._name)

    def on_session_ended(self, peer: str) -> None:
        super().on_session_ended(peer)
        self._routes.clear_cache()  # the peer may be back already, with other members

    def on_event(self, event: Any) -> None:
        if isinstance(event, Joined | Left):
            deliver_event(cast(Memberships, self._map), self._name.partition(":")[2], event)
            return
        super().on_event(event)
        if isinstance(event, ReplicaJoined):
            peer, profile = event.replica.node, self._memberships.picker.profile_of(self._me.node)
            if profile != DEFAULT_PROFILE:
                self._send_now(peer, profile)

    def on_selected(self, near: str | None) -> None:
        """Called in the process that picks, when its candidates were computed. The first time, tell the peers."""
        picker, me = self._memberships.picker, self._me.node
        if not picker.profile_of(me).is_picking:
            profile = replace(picker.profile_of(me), is_picking=True)
            picker.set_profile(me, profile)
            for peer in self._node.connected_nodes():
                self._send_now(peer, profile)
        if near is not None and near not in self._missing_labels and not picker.labels_named(me, near):
            self._missing_labels.add(near)
            text = "pick(near=%r) chooses among all members: this node did not start Groups(%r, labels=['%s=...'])"
            log.warning(text, near, self._name.partition(":")[2], near)

    async def finish_member(self, group: Key, member: Pid, peers: Iterable[str], limit_s: float) -> bool:
        """Drain a member that has just left ``group``. It runs outside of this server."""
        return await self._drain.finish_member(member, self._call_peers(peers, (LEAVING, group, member)), limit_s)

    def _announce_stop(self) -> dict[str, Call]:
        """Mark this node as stopping, here and by a call to each peer; return these calls."""
        picker, me = self._memberships.picker, self._me.node
        profile = replace(picker.profile_of(me), is_stopping=True)
        picker.set_profile(me, profile)
        return self._call_peers(self._node.connected_nodes(), PeerMessage(me, profile))

    def _call_peers(self, peers: Iterable[str], request: Any) -> dict[str, Call]:
        return {peer: self._scheduler.call_internal((self._name, peer), request, None, None) for peer in peers}


def deliver_event(core: Memberships, scope: str, event: Joined | Left) -> None:
    """Send ``event`` to the process of its monitor, unless that monitor has ended."""
    if (pid := core.monitors.owner_of(event.ref)) is not None:
        publish_locally(current_scheduler(), (pid,), event, ("group_monitor", scope, event.ref))


class Groups:
    """Named groups of processes across the cluster. You can list a group's members, pick one to balance the load, or
    send to all of them.

    List the object among the children of a supervisor to start this node's replica. A group is identified by a
    hashable value that can be encoded, such as a string or a tuple, and exists while it has members. Groups are
    compared exactly, so 1, 1.0 and True are three different groups. Methods raise ``UsageError`` on a node where the
    replica is not running.

    Example::

        groups = zc.Groups("services")
        await zc.Supervisor.start_link([groups])
        groups.join("counters", (await Counter.start(0)).pid)
        await Counter.at(groups.pick("counters")).add(1)  # on any node

    Args:
        scope: The name of this set of groups, which must be the same on all nodes that share them.
        labels: This node's labels, such as ``["region=eu"]``, for ``pick(near="region")``. Defaults to none.
    """

    __slots__ = ("_arguments", "_key", "_name", "scope")

    def __init__(self, scope: str, *, labels: Iterable[str] = ()) -> None:
        self._name = replica_name(f"{KIND}:", scope, "a scope of groups")
        self._key = GROUPS[scope]
        self.scope = scope
        # A mapping would be taken for its keys, and no node would ever be near.
        is_list = isinstance(labels, Iterable) and not isinstance(labels, str | Mapping)
        listed = tuple(labels) if is_list else ()
        if not is_list or not all(type(each) is str and each for each in listed):
            raise ConfigError(f"{self!r}: labels is a list of non-empty strings, such as ['region=eu'], not {labels!r}")
        self._arguments = (self._name, listed) if listed else (self._name,)

    def child_spec(self) -> ChildSpec:
        """Return the ``ChildSpec`` with which a supervisor starts this object. Supervisors call this method themselves.
        """
        return ChildSpec(self._name, GroupsServer, self._arguments, name=self._name)

    async def start_link(self) -> Groups:
        """Start this node's replica without a supervisor, linked to the current process.

        Returns:
            This object.
        Raises:
            AlreadyStarted: It is already running on this node.
        """
        await start_server(GroupsServer, self._arguments, {}, name=self._name, link=True)
        return self

    # --- members

    def join(self, group: Any, pids: Pids | None = None) -> None:
        """Add processes of this node to a group. A process that is already a member joins once more.

        This node sees the change when the call returns, and other nodes a moment later. A process that has exited does
        not join.

        Args:
            group: The group.
            pids: One process of this node, or several. Defaults to the current process.
        Raises:
            ConfigError: A process belongs to another node, or the group is not hashable, or contains an instance of
                your own class that has several fields. No process has joined.
            EncodeError: The group cannot be encoded.
        """
        core, own = self._core(), self._own(pids)
        if type(group) is not str:
            _check_hashable(group)
            check_shared_key(group)
        alive = [pid for pid in own if is_alive(pid)]
        self._written(core, core.join(group, alive))
        driver = get_node_local(BROADCAST_DRIVER)
        if driver is not None:
            driver.on_joined(self._name)

    def leave(self, group: Any, pids: Pids | None = None) -> bool:
        """Remove processes from a group, undoing one ``join`` for each, and return whether any of them was a member.

        Args:
            group: The group.
            pids: One process of this node, or several. Defaults to the current process.
        Raises:
            ConfigError: A process belongs to another node. No process has left.
        """
        core, own = self._core(), self._own(pids)
        has_left, effects = core.leave(group, own)
        if has_left:
            self._written(core, effects)
        return has_left

    def get_members(self, group: Any) -> list[Pid]:
        """Return the pids of a group's members on all nodes, according to this node's replica. A process is listed once
        for each ``join``.

        Args:
            group: The group.
        """
        return self._core().members(group)

    def get_local_members(self, group: Any) -> list[Pid]:
        """Return the pids of a group's members on this node.

        Args:
            group: The group.
        """
        return self._core().local_members(group)

    def which_groups(self) -> list[Any]:
        """Return a list of the groups that have members on any node, according to this node's replica."""
        return self._core().groups()

    def which_local_groups(self) -> list[Any]:
        """Return the groups that have members on this node."""
        return self._core().local_groups()

    def pick(self, group: Any, *, key: Any = None, near: str | None = None) -> Pid:
        """Return the pid of one member of a group, by default in round-robin order. Members on a node that is shutting
        down are left out.

        The call takes constant time, except for the first one after the group has changed.

        Args:
            group: The group.
            key: Any value that can be encoded, to choose the member by consistent hashing. Every node then picks the
                same member for a key, and when a member joins or leaves, only that member's keys move.
            near: The name of a label, such as ``"region"``. Prefer the members whose node has the same value for that
                label as this node, and choose among all members if there is none. If this node lacks the label, that is
                logged once.
        Raises:
            NoMember: This node knows no member that can be picked. Retry after one has joined.
            ConfigError: ``near`` is not the name of a label.
            EncodeError: The group or the key cannot be encoded.
        """
        name = group if type(group) is str else encode_key(group)
        core = get_node_local(self._key) or self._core()
        try:
            candidates = core.picker.candidates[name][near]
        except (KeyError, TypeError):  # TypeError: ``near`` is not hashable
            candidates = None
        if candidates is None:
            candidates = core.candidates(name, near)
            if candidates is None:
                raise NoMember(f"the group {group!r} of {self!r} has no member, or only on nodes that are stopping")
            if isinstance(replica := running_replica(current_scheduler(), self._name), GroupsServer):
                replica.on_selected(near)
        if key is None:
            return next(candidates.in_turn)
        return candidates.owner(key)

    # --- broadcast

    def broadcast(self, group: Any, message: Any) -> int:
        """Send a message to all members of a group, once for each ``join``.

        Each node with members receives one copy, and delivers it to the members that it has at that moment.

        Args:
            group: The group.
            message: The message.
        Returns:
            The number of members, according to this node's replica.
        Raises:
            EncodeError: The message cannot be encoded. No process receives it.
            FrameTooLarge: The message is too large. No process receives it.
            LinkBusy: All receivers are too far behind, and the caller cannot be paused. No process receives the
                message.
        """
        try:
            core = self._core()
        except UsageError:
            if relay_send(self.broadcast, group, message):
                return 0
            raise
        name = group if type(group) is str else encode_key(group)
        nodes = core.view.get(name, {})
        count = sum([members.total for members in nodes.values()])
        try:
            current_scheduler().routes[self._name].broadcast(name, message)
        except LinkBusy as busy:
            report_overload(current_scheduler(), "send_refused", busy.node)
            raise
        return count

    def local_broadcast(self, group: Any, message: Any) -> int:
        """Send a message to the members of a group on this node, and return their number.

        Args:
            group: The group.
            message: The message.
        """
        if relay_send(self.local_broadcast, group, message):
            return 0
        members = self.get_local_members(group)
        current_scheduler().routes[self._name].deliver(encode_key(group), message)
        return len(members)

    # --- monitors

    def monitor(self, group: Any) -> tuple[Ref, list[Pid]]:
        """Subscribe the current process to the changes of a group, which arrive as ``Joined`` and ``Left`` messages.

        No change is missed or reported twice, so the returned members and the messages together always give the current
        members. A process that falls too far behind receives ``Lagged`` instead, and must call ``monitor`` again. Each
        call creates a separate monitor.

        Args:
            group: The group.
        Returns:
            The ref of the monitor, and a list of the current members.
        Raises:
            NotInProcess: The caller is not a process, so it has no mailbox for the messages.
        """
        core = self._core()
        encode_key(group)  # raises before there is a ref
        ref = alias()
        members = core.monitor(ref, group, current_pid())
        notify_replica(self._name)
        return ref, members

    def monitor_scope(self) -> tuple[Ref, dict[Any, list[Pid]]]:
        """Subscribe the current process to the changes of all groups, as ``monitor`` does for one group.

        Returns:
            The ref of the monitor, and a dict with the current members of each group.
        """
        core, ref = self._core(), alias()
        members = core.monitor_scope(ref, current_pid())
        notify_replica(self._name)
        return ref, members

    def demonitor(self, ref: Ref) -> bool:
        """Remove a group monitor of the current process, drop its queued messages, and return whether the monitor
        existed.

        Args:
            ref: The ref that ``monitor`` or ``monitor_scope`` returned.
        """
        if not self._core().demonitor(ref, current_pid()):
            return False
        unalias(ref)
        _drop_events(ref)
        notify_replica(self._name)
        return True

    def __repr__(self) -> str:
        return f"Groups({self.scope!r})"

    # --- internal

    def _core(self) -> Memberships:
        return replica_core(self._key)

    def _own(self, pids: Pids | None) -> list[Pid]:
        if pids is None:
            return [current_pid()]
        here = current_scheduler().node
        listed = list(pids) if isinstance(pids, Iterable) else [pids]
        for pid in listed:
            if not isinstance(pid, Pid) or pid.node != here:
                raise ConfigError(f"{pid!r} is not a process of {here}: it joins and leaves on its own node")
        return listed

    def _written(self, core: Memberships, effects: list[Effect]) -> None:
        for effect in effects:
            assert isinstance(effect, Emit)
            deliver_event(core, self.scope, effect.event)
        notify_replica(self._name)
        if core.has_slow_reader:
            pause_writer(self._name)


async def start_for_node(groups: Groups) -> None:
    """Start the replica unless it runs. It has no supervisor, and ends with the node."""

    async def start() -> None:
        with suppress(AlreadyStarted):
            await start_server(GroupsServer, groups._arguments, {}, name=groups._name)

    if get_node_local(groups._key) is None:
        await asyncio.shield(start())  # a cancellation would kill the replica, which others may use already


def pickable_members(groups: Groups, group: str) -> list[Pid]:
    """Return the members among which ``pick`` chooses, for a caller that chooses itself. They are drained alike."""
    if get_node_local(groups._key) is None:  # the replica does not run yet
        return []
    candidates = cached_candidates(groups)
    if None not in candidates.get(group, ()):
        try:
            groups.pick(group)
        except NoMember:
            return []
    return candidates[group][None].pids


def cached_candidates(groups: Groups) -> dict[Key, dict[str | None, Candidates]]:
    """Return the cache of ``pick``, by group. ``pickable_members`` are unchanged while their entry is the same."""
    return groups._core().picker.candidates


async def drain_member(groups: Groups, group: Any, member: Pid, peers: Iterable[str], limit_s: float) -> bool:
    """Let ``member`` leave ``group``. Return whether it finishes in time what this node and ``peers`` have sent."""
    replica = running_replica(current_scheduler(), groups._name)
    if isinstance(replica, GroupsServer) and groups.leave(group, member):
        return await replica.finish_member(encode_key(group), member, peers, limit_s)
    return True


async def drain_members(groups: Groups, limit_s: float) -> None:
    """The node stops: return when the drain of its members has ended."""
    begin = shutdown_plan().drains.get(groups._name)
    if begin is not None:
        await asyncio.shield(begin(limit_s))


def _check_hashable(group: Any) -> None:
    try:
        hash(group)
    except TypeError:
        raise ConfigError(f"a group is named by a hashable value, not {group!r}") from None


def _drop_events(ref: Ref) -> None:
    """Remove the events of ``ref`` from the mailbox of the running process."""

    def is_event(message: Any) -> bool:
        if isinstance(message, Lagged):
            return message.kind == "group_monitor" and bool(message.topic == ref)
        return isinstance(message, Joined | Left) and message.ref == ref

    with suppress(TimeoutError):
        while True:
            # A receive with timeout 0 never suspends, so it runs without await.
            with suppress(StopIteration):
                next(receive(is_event, timeout_s=0).__await__())


# --- routes


class GroupRoutes(ScopeRoutes):
    """The routes of the scope ``name``, which follow the view of ``core``.

    A broadcast goes to each node that has members of the group, or may have some.

    The members of a node arrive a round trip after its session has begun. Until then it gets the broadcasts to all
    groups. So does a hidden node, whose members are in no other node's view.
    """

    def __init__(self, scheduler: Scheduler, name: str, core: Memberships, timing: Timing) -> None:
        super().__init__(scheduler, name)
        self._core = core
        self._greeting_s_max = timing.hung_ms / 1000  # a node whose replica has not greeted by then has none
        self._started_s = 0.0 if self.driver is None else self.driver.now_s()
        core.watch_groups(self.invalidate)

    def find_receivers(self, key: Key) -> tuple[Subscribers, ...]:
        members = self._core.view.get(key, {}).get(self._core.me.node)
        if members is None:
            return ()
        return (Subscribers(("groups", self.scope.partition(":")[2], decode_key(key)), members.listed()),)

    def has_receivers(self) -> bool:
        return self._core.has_own_entries

    def all_subscribers(self) -> list[Subscribers]:
        return [subscribers for group in self._core.view for subscribers in self.find_receivers(group)]

    def choose_links(self, route: Route, publishing: Publishing) -> None:
        nodes = self._core.view.get(route.key, {})
        now_s = publishing.now_s()
        with_members, hidden, unknown = [], [], []
        for link in publishing.links.values():
            if not link.interest.may_run(self.scope) and link.node not in nodes:
                continue
            if link.is_hidden:
                if link.account.gets_broadcasts:
                    hidden.append(link)
            elif link.node in nodes:
                with_members.append(link)
            elif self._has_unknown_members(link, now_s):
                unknown.append(link)
        links = (*with_members, *hidden, *unknown)
        if unknown:  # no event ends that, so the links are chosen again for the next broadcast
            route.set_links(links, must_encode=bool(with_members))
        else:
            route.set_links(links, must_encode=bool(with_members), version=publishing.links_version)

    def _has_unknown_members(self, link: Link, now_s: float) -> bool:
        if self._core.has_merged(link.node):
            return False
        is_recent = now_s < max(link.up_s, self._started_s) + self._greeting_s_max
        return is_recent or link.node in self._core.readers()
