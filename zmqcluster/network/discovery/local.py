"""``Local``: a topology for the nodes of one host and user. They find each other through a directory, not a daemon.

``Local`` connects to the nodes that use it too. A Bus with other topologies gets ``LocalBuses``, so the Buses of one
cluster and cookie always find each other. A node with ``AnnounceOnly`` is only listed for tools.

The client of a Bus dials only the programs that it needs: see meetings.py. Any other node dials all.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Collection
from pathlib import Path
from typing import Unpack

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.discovery import Address, Discovery, DiscoveryOptions, Host
from zmqcluster.network.discovery.node_entries import NodeEntries
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.network.protocol.session.handshake import CLIENT, HIDDEN
from zmqcluster.network.transport.run_directory import OTHER_USERS, is_of_this_host

DIALS_MAX = 4  # at a time
SLOT_S = 1.0  # then a dial no longer counts, so that suspended programs delay no other for long
RARE_INTERVALS = 120  # between two lookups while nothing changes
BUSY_INTERVALS = 10  # between two lookups while dials wait for a slot
RESTORING_S = 0.1  # between two lookups while programs restore their entries
STRANGERS_MAX = 3  # that one message lists


class DialSlots:
    def __init__(self) -> None:
        self._free = asyncio.Semaphore(DIALS_MAX)

    @contextlib.asynccontextmanager
    async def take(self) -> AsyncIterator[None]:
        await self._free.acquire()
        with contextlib.ExitStack() as held:
            held.callback(self._free.release)
            held.callback(asyncio.get_running_loop().call_later(SLOT_S, held.close).cancel)
            yield


class Local(Discovery):
    """Discovers the nodes that the same user runs on this host, through files in a run directory. A node with a cookie
    and no port in its name listens on any free port.

    Example::

        zc.run(main, name="shop@127.0.0.1", topologies=[zc.Local()])

    Args:
        run_dir: The directory in which the nodes announce themselves. Defaults to the user's run directory.
        **options: The options of ``Discovery``, such as ``interval_s`` and ``prune_after``.
    Raises:
        ConfigError: The directory cannot be used.
    """

    any_port = True
    interval_s = 0.5
    _may_miss_nodes = False

    def __init__(self, run_dir: str | Path | None = None, **options: Unpack[DiscoveryOptions]) -> None:
        super().__init__(**options)
        self._entries = NodeEntries(Path(run_dir) if run_dir is not None else None)
        self._has_changed = asyncio.Event()
        self._slots_of_partners = DialSlots()
        self._slots_of_others = DialSlots()
        self._up: set[str] = set()
        self._connected_at: dict[str, Address] = {}  # the nodes whose entries were read during their present session

    @property
    def is_joining(self) -> bool:
        """A Bus does not wait for a program of another scope, which may be suspended."""
        if self._entries.is_incomplete:
            return True
        untried = self._untried.intersection(self._connecting)
        return any(self._entries.is_running(node) and not self._entries.is_bystander(node) for node in untried)

    async def find(self) -> Collection[Address]:
        """Read the entries, except those of connected nodes: they do not change during a session."""
        was_incomplete = self._entries.is_incomplete
        if self._entries.meetings is None:
            found = await self._entries.find(self._connected_at)
        else:
            found = self._find_needed()
        return self._with_connected(found, was_incomplete=was_incomplete)

    def _find_needed(self) -> list[Address]:
        assert self._entries.meetings is not None
        names = [node for node in self._entries.meetings.look() if node not in self._connected_at]
        return list(filter(None, map(self._entries.address_of, names)))

    def _dial_needed(self) -> None:
        """Look at once. If that fails, the next ``find`` tries again, and logs the reason."""
        was_incomplete = self._entries.is_incomplete
        try:
            found = self._find_needed()
        except (OSError, ConfigError):
            self._has_changed.set()
            return
        self._known = {each.node: each for each in self._with_connected(found, was_incomplete=was_incomplete)}
        missing = [address for address in found if address.node not in self._up]
        if missing or self._entries.is_incomplete:
            self._has_changed.set()
        for address in missing if self._poller is not None else ():
            self._connect_if_missing(address)

    def _with_connected(self, found: Collection[Address], *, was_incomplete: bool) -> list[Address]:
        if was_incomplete:
            self._untried.update(address.node for address in found if address.node not in self._known)
        known = [*self._connected_at.values(), *found]
        self._connected_at |= {address.node: address for address in found if address.node in self._up}
        return known

    async def wait(self) -> None:
        """While all known nodes are connected, look rarely, or after a change: a node that starts dials the others.

        Each node writes its entry before it looks, so of two that start together at least one finds the other.
        """
        if self._entries.is_incomplete:
            await asyncio.sleep(RESTORING_S)
            return
        if self._find_problem is None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RARE_INTERVALS * self.interval_s):
                    await self._wait_for_change()
        await super().wait()
        if len(self._known.keys() - self._up) > DIALS_MAX:  # reading their entries again would delay the dials
            await asyncio.sleep(BUSY_INTERVALS * self.interval_s)
        self._has_changed.clear()

    async def _wait_for_change(self) -> None:
        """A Bus that connects on need does not read the entries again while the programs that it dials still run.

        Otherwise hundreds of programs that wait for one busy partner would use up the CPU time that it needs.
        """
        while missing := self._known.keys() - self._up:
            is_on_need = self._entries.meetings is not None
            if not is_on_need or self._has_changed.is_set() or not all(map(self._entries.is_running, missing)):
                return
            await super().wait()
        await self._has_changed.wait()

    async def _try_connect(self, address: Address) -> bool:
        """Dial a few nodes at a time, because they share this host's cores. No partner waits behind other nodes."""
        entries = self._entries
        is_partner = entries.meetings is not None and address.node in entries.meetings.plan.unmet
        slots = self._slots_of_partners if is_partner or entries.may_subscribe(address.node) else self._slots_of_others
        async with slots.take():
            if entries.is_closing and not is_partner and entries.is_bystander(address.node):
                return False
            return await super()._try_connect(address)

    def _is_missing(self, address: Address) -> bool:
        return (self._list_nodes is not None or address.node not in self._up) and super()._is_missing(address)

    def _on_event(self, event: NodeUp | NodeDown) -> None:
        self._connected_at.pop(event.node, None)
        (self._up.add if isinstance(event, NodeUp) else self._up.discard)(event.node)
        if self._needs_lookup(event):
            self._has_changed.set()
        super()._on_event(event)

    def _needs_lookup(self, event: NodeUp | NodeDown) -> bool:
        meetings = self._entries.meetings
        if meetings is None or not is_client_name(event.node):
            return not self._is_passing_client(event)
        return isinstance(event, NodeDown) and (meetings.plan.is_in_pool or not self._is_passing_client(event))

    def _is_passing_client(self, event: NodeUp | NodeDown) -> bool:
        """Whether a client that has dialled this node comes or leaves. A script may end before it is looked up."""
        is_planned = isinstance(event, NodeUp) or event.reason == nodedown_reasons.LEFT
        return is_planned and event.node not in self._known and is_client_name(event.node)

    async def announce(self, host: Host) -> None:
        is_of_bus = getattr(host, "is_of_bus", False)
        bus_cluster = getattr(host, "cluster", None) if is_of_bus else None
        has_changed = asyncio.Event()
        capabilities = getattr(host, "capabilities", ())
        is_on_need = is_of_bus and CLIENT in capabilities and HIDDEN not in capabilities and self._prune_after is None
        dial_needed = self._dial_needed if is_on_need else None
        await self._entries.announce(host, bus_cluster, on_change=has_changed.set, dial_needed=dial_needed)
        self._up, self._connected_at, self._has_changed = {host.name}, {}, has_changed
        self._slots_of_partners = DialSlots()
        self._slots_of_others = DialSlots()

    async def withdraw(self) -> None:
        await self._entries.withdraw()

    def _has_company(self) -> bool:
        """Return whether other programs run on this host, although this one may never have needed them."""
        return self._entries.meetings is not None and self._entries.has_running_program()

    def nobody(self) -> str:
        if any(name != self._node.name for name in self._known) or self._has_company():
            return ""
        if strangers := list(self._entries.find_strangers().items())[:STRANGERS_MAX]:
            return "; ".join(f"{name} runs on this host, but {reason}" for name, reason in strangers)
        return f"no other node has an entry in {self._entries.places}; {OTHER_USERS}" if self.expects_peers else ""


def default_local(name: NodeName) -> Local:
    """Return the topology of a listening Bus that has none. If other hosts can reach it, its name implies its port."""
    local = Local()
    local.any_port = is_of_this_host(name)
    return local


class LocalBuses(Local):
    """Connects a Bus that has other topologies to the Buses of this host and user.

    It leaves out other nodes, because they would join the cluster of those topologies without having asked for it.
    """

    any_port = False  # other hosts know only the node's name
    expects_peers = False

    def __init__(self) -> None:
        super().__init__()
        self._entries = NodeEntries(joins=False)


class AnnounceOnly:
    """A topology that lists a node without ``Local`` for tools of this host, and connects to none."""

    any_port = False
    connects = False

    def __init__(self) -> None:
        self._entries = NodeEntries(joins=False)

    async def start(self, node: Host) -> None:
        await self._entries.find()  # removes the entries of killed nodes
        await self._entries.announce(node)

    async def stop(self) -> None:
        await self._entries.withdraw()
