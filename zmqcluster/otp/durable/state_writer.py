"""StateWriter: the process through which the durable servers of a node use its store.

It opens the store, runs the committer and the sweeper by turns, and exchanges news with the writers of other nodes.
"""

from __future__ import annotations

import math
from collections.abc import Container
from contextlib import closing

from zmqcluster.core import (
    STATE_WRITER,
    Call,
    current_scheduler,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError
from zmqcluster.otp.durable.awake_servers import AWAKE, awake_servers
from zmqcluster.otp.durable.committer import Committer, Wake
from zmqcluster.otp.durable.expiry.start_gate import start_gate
from zmqcluster.otp.durable.indexes.node_indexes import NodeIndexes
from zmqcluster.otp.durable.lost_casts import report_lost_casts
from zmqcluster.otp.durable.orphans import Orphans
from zmqcluster.otp.durable.other_stores import NAME, OtherStores
from zmqcluster.otp.durable.row_sweep import RowSweep
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.staleness import Staleness
from zmqcluster.otp.durable.store_upgrade import StoreUpgrade
from zmqcluster.otp.durable.sweeper import CHECK_S, CheckDue, Sweeper
from zmqcluster.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.first_process import finish_before_stop
from zmqcluster.runtime.process import receive, register, spawn
from zmqcluster.stores.store import Key, Store

__all__ = ["CHECK_S", "END_S_MAX", "LISTENER", "StateWriter", "current_writer"]

LISTENER = "zmqcluster.store_problems"
DUPLICATE_ENDED = "duplicate ended"  # message to the listeners of other nodes
NOT_RESTARTED = "it has crashed, and was not restarted on this node"
END_S_MAX = 5.0  # longest time that ``forget`` waits for an instance to stop


def current_writer() -> StateWriter:
    """Return the state writer of the running node. Its process starts with the first server that needs it.

    Raises:
        ConfigError: the node has no store.
    """
    node_local = current_scheduler().node_local
    if STATE_WRITER in node_local:
        return node_local[STATE_WRITER]  # type: ignore[no-any-return]
    store = node().store
    if store is None:
        raise ConfigError(
            "a durable server needs a store for its state: zc.run(main, store=...) takes the path of a SQLite file, "
            "which all nodes of a host share, such as 'state.db'; 'postgresql://...'; 'copies', which is the memory of "
            "the nodes; or an object with the methods of zmqcluster.stores.store.Store"
        )
    writer = node_local[STATE_WRITER] = StateWriter(store)
    writer.pid = spawn(writer.run)
    return writer


class StateWriter(Committer):
    """The committer of one node with its servers; ``run`` is its process."""

    def __init__(self, store: Store) -> None:
        self.indexes = NodeIndexes(self, store)
        super().__init__(store, self.indexes, self.awake, self._tell_problem)
        self.gate = start_gate(self)
        self._kinds = current_scheduler().node_local.setdefault(AWAKE, {})
        rows = RowSweep(store, self.clock.unix_ms, self.instance_of)
        rows.kinds = self.kinds_with_rows
        self._sweeper = Sweeper(self, rows, self._serve)
        self._upgrade = StoreUpgrade(self)
        self._other_stores = OtherStores(store)
        self._is_duplicate_told = False
        self.forgotten_s = -math.inf  # when this node was last told of a ``forget``
        self.refused: dict[Key, SavedState] = {}  # stale servers until they exit, which is later if they trap exits
        self.orphaned_casts = Orphans[object](lambda key, casts: report_lost_casts(*key, len(casts), NOT_RESTARTED))
        finish_before_stop(lambda: not (self.count_work() or self.backlogs))

    def count_work(self, kinds: Container[str] | None = None) -> int:
        """Return how many messages the servers of these kinds, or of all, have to handle or to save."""
        return sum(servers.count_work() for kind, servers in self._kinds.items() if kinds is None or kind in kinds)

    def awake(self) -> list[SavedState]:
        """Return all servers of this node."""
        return [state for servers in self._kinds.values() for state in servers.states()]

    def instance_of(self, key: Key) -> SavedState | None:
        """Return the server with this key, if it runs on this node."""
        servers = self._kinds.get(key.kind)
        return None if servers is None else servers.find(key.name)

    async def end_if_stale(self, key: Key) -> None:
        """Check the revision of a server of this node now. If it is stale, wait until it has stopped.

        Servers that are starting are checked when their ``init`` has returned.
        """
        self.forgotten_s = self.now_s()
        state, scheduler = self.instance_of(key), current_scheduler()
        if state is None:
            return
        state.on_deleting()  # its running handler may have asked for the deletion, so the call is not retried
        if not await state.is_current():
            await wait_until(lambda: not scheduler.is_alive(state.pid), END_S_MAX)

    # --- called by the servers of the node

    def add(self, state: SavedState) -> None:
        """Include the server in the revision checks and the idle rounds."""
        kind = state.store_key.kind
        if state.fields not in self.indexes.classes:  # it was dropped as unused during the server's ``init``
            self.indexes.host(state.fields)
        (self._kinds.get(kind) or awake_servers(kind)).add(state)
        self.gate.starting.pop(state.store_key, None)

    def remove(self, state: SavedState) -> None:
        if state.is_awake:
            self._kinds[state.store_key.kind].remove(state)

    def on_pause(self) -> None:
        """The clock is past ``awake_until_s``: the node was paused, or its checks were."""
        if self._staleness is not None:
            self._staleness.doubt()
            return
        self.trusted_from_s = self._sweeper.used_s = self.now_s()
        self._sweeper.plan()

    def doubt(self) -> None:
        """Any server of this node may have a second instance elsewhere: see staleness.py."""
        if self._staleness is not None:
            self._staleness.doubt()

    def on_duplicate_ended(self) -> None:
        """A duplicate instance on this node has committed its last change, so the surviving instance may be stale."""
        if self._staleness is not None and not self._is_duplicate_told:
            self._is_duplicate_told = True
            current_scheduler().loop.call_soon(self._tell_of_duplicates, self._staleness)

    def _tell_of_duplicates(self, staleness: Staleness) -> None:
        self._is_duplicate_told, self._sweeper.checks_all = False, True
        staleness.doubt()
        self._tell_listeners(DUPLICATE_ENDED)

    # --- the process

    async def run(self) -> None:
        """Serve until the node stops. Then the servers wait for their last changes, and this process for them."""
        register(NAME)
        self._sweeper.plan()
        node().monitor_nodes(current_pid(), node_type="all")
        spawn(self._listen)
        try:
            await self._identify()
            while True:
                message = await receive()
                if isinstance(message, Wake):
                    self._is_woken = False
                    await self._serve()
                elif isinstance(message, CheckDue):
                    self.stages.poll()
                    self.indexes.poll()
                    await self._sweeper.run()
                    self._sweeper.plan()
                else:
                    self._other_stores.on_message(message)
                    if isinstance(message, NodeUp | NodeDown):
                        self.indexes.poll()
                    if isinstance(message, NodeUp) and self._has_servers():  # those that start later load a newer state
                        self._sweeper.checks_all |= message.node in node().nodes_without_clients()
        finally:
            with closing(self.orphaned_casts):
                await self.save_last_changes(lambda: any(servers.count for servers in self._kinds.values()))
            await self.store.close()

    async def _serve(self) -> None:
        if self.has_work:
            if not self._other_stores.own_identity:
                await self._identify()  # the problem may have been fixed
            await self.save_and_load()

    def _has_servers(self) -> bool:
        """Whether a durable server is awake on this node, or is starting in a shard."""
        addresses = current_scheduler().addresses
        return any(servers.count for servers in self._kinds.values()) or bool(addresses and addresses.starts)

    # --- the stores of other nodes

    async def _identify(self) -> None:
        """Read the store's identity and compare it with those of other nodes. If that fails, every load fails too."""

        async def identity(_: list[None]) -> list[str]:
            identity = await self.store.identity()
            await self.stages.update([])
            return [identity]

        (found,) = await self.requests.ask(identity, [None])
        if not isinstance(found, Exception):
            await self._upgrade.begin()
            await self._other_stores.compare(found)

    def _tell_problem(self, problem: str) -> None:
        """Report a problem of the store to the other nodes, whose callers wait for servers on this one."""
        self._tell_listeners((node().name, problem))

    def _tell_listeners(self, news: object) -> None:
        for peer in node().nodes():
            current_scheduler().offer_internal((LISTENER, peer), news)

    async def _listen(self) -> None:
        """Receive reports of other nodes, also while the state writer waits for the store."""
        register(LISTENER)
        while True:
            match await receive():
                case Call((str(kind), str(name))) as forgetting:
                    spawn(self._end_forgotten, Key(kind, name), forgetting)
                case (str(peer), str(problem)):
                    self.requests.hear(peer, problem)
                case news if news == DUPLICATE_ENDED and self._staleness is not None:
                    self._staleness.doubt()
                    self._sweeper.checks_all = True

    async def _end_forgotten(self, key: Key, forgetting: Call) -> None:
        await self.end_if_stale(key)
        forgetting.reply(None)

    def check_stores(self) -> None:
        """Raise ConfigError if a connected node has another store, or a node that is too old may use this one."""
        self._other_stores.check()
        self._upgrade.check()
