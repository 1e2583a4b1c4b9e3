"""The process of a node's state writer. It assembles the node's background work, and runs it between the commits.

    start ──> read the store's identity ──> migrate the store ──> compare it with the stores of other nodes
      Wake ──────────────> commit, load and query
      SweepRoundDue ─────> poll the store's stage and indexes; sweep the durable servers
      NodeUp, NodeDown ──> compare stores; poll the indexes
    stop ──> commit the last changes ──> close the store

A second process, the *listener*, receives the news of other nodes, because the first one may be waiting for the store.
"""

from contextlib import closing
from functools import partial

from zmqcluster.core import STATE_WRITER, Call, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.durable.cleanup.row_sweep import RowSweep
from zmqcluster.durable.cleanup.sweeper import Sweeper, SweepRoundDue
from zmqcluster.durable.commit.committer import Wake
from zmqcluster.durable.indexes.backfill import NodeIndexes
from zmqcluster.durable.limits.permits import NodeLimits
from zmqcluster.durable.server.other_stores import NAME, OtherStores
from zmqcluster.durable.server.store_upgrade import StoreUpgrade
from zmqcluster.durable.state.state_writer import LISTENER, STORE_ADVICE, StateWriter
from zmqcluster.errors import ConfigError
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.process import receive, register, spawn
from zmqcluster.stores.store import Key, Store

DUPLICATE_ENDED = "duplicate ended"  # message to the listeners of other nodes


def start_writer() -> StateWriter:
    """Create the state writer of the running node, and start its process.

    Raises:
        ConfigError: the node has no store.
    """
    store = node().store
    if store is None:
        raise ConfigError(f"a durable server needs a store for its state: {STORE_ADVICE}")
    writer = WriterProcess(store)
    current_scheduler().node_local[STATE_WRITER] = writer
    writer.spawn_process()
    return writer


class WriterProcess(StateWriter):
    """The state writer of a node with all of its features. ``run`` is its process."""

    def __init__(self, store: Store) -> None:
        self._node_indexes = NodeIndexes(self, store)
        super().__init__(store, self._node_indexes, NodeLimits())
        self._sweeper = Sweeper(self, RowSweep(self), self._serve)
        self._upgrade = StoreUpgrade(self)
        self._other_stores = OtherStores(store)
        self._is_telling_of_duplicates = False
        shutdown_plan().finish_checks.append(lambda: not (self.count_work() or self.backlogs))

    def spawn_process(self) -> None:
        self.pid = spawn(self.run)

    async def run(self) -> None:
        """Serve until the node stops. Then commit the last changes of the servers, until all have exited."""
        register(NAME)
        self._sweeper.plan()
        node().monitor_sessions(current_pid(), "all")
        spawn(self._listen)
        try:
            await self._open_store()
            while True:
                message = await receive()
                if isinstance(message, Wake):
                    self._is_woken = False
                    await self._serve()
                elif isinstance(message, SweepRoundDue):
                    self.stages.poll()
                    self._node_indexes.poll()
                    await self._sweeper.run()
                    self._sweeper.plan()
                else:
                    self._on_node_message(message)
        finally:
            with closing(self.orphaned_casts):
                await self.save_last_changes(self._has_awake_servers)
            await self.store.close()

    async def _serve(self) -> None:
        """Send the store the changes, loads and queries that are waiting."""
        if self.has_work:
            if not self._other_stores.own_identity:
                await self._open_store()  # it has failed before, and the problem may have been fixed
            await self.save_and_load()

    def _on_node_message(self, message: object) -> None:
        self._other_stores.on_message(message)
        if isinstance(message, NodeUp | NodeDown):
            self._node_indexes.poll()
        # The new node may have run a second instance of any server here. One that starts later loads a newer state.
        if isinstance(message, NodeUp) and self._has_servers() and message.node in node().nodes_without_clients():
            self._sweeper.check_all()

    def _has_awake_servers(self) -> bool:
        return any(servers.count for servers in self._kinds.values())

    def _has_servers(self) -> bool:
        """Whether a durable server is awake on this node, or is starting in a shard."""
        addresses = current_scheduler().addresses
        return self._has_awake_servers() or bool(addresses and addresses.starts)

    # --- opening the store

    async def _open_store(self) -> None:
        """Read the store's identity and compare it with those of other nodes. If that fails, every load fails too."""

        async def identity(requests: list[None]) -> list[str]:
            reads = (self.store.identity, partial(self.stages.update, []), self._upgrade.read_schema)
            identity, *_ = await self.read_all(reads)
            return [str(identity)]

        (found,) = await self.requests.ask(identity, [None])
        if not isinstance(found, Exception):
            await self._upgrade.begin(partial(self._other_stores.compare, found))

    def check_stores(self) -> None:
        self._other_stores.check()
        self._upgrade.check()

    # --- stale servers

    def on_pause(self) -> None:
        """The core calls this when the clock is past ``awake_until_s``: the node was paused, or its checks were."""
        if self._staleness is not None:
            self._staleness.doubt()
            return
        self.trusted_from_s = self.now_s()
        self._sweeper.resume()

    def on_duplicate_ended(self) -> None:
        if self._staleness is not None and not self._is_telling_of_duplicates:
            self._is_telling_of_duplicates = True  # all that end in this turn of the loop share one message
            current_scheduler().loop.call_soon(self._tell_of_duplicates)

    def _tell_of_duplicates(self) -> None:
        self._is_telling_of_duplicates = False
        self._sweeper.check_all()
        self.doubt()
        self._tell_listeners(DUPLICATE_ENDED)

    # --- the listener

    async def _listen(self) -> None:
        """Receive the news of other nodes: a forgotten key, a problem of the store, or the end of a duplicate."""
        register(LISTENER)
        while True:
            match await receive():
                case Call((str(kind), str(name))) as forgetting:
                    spawn(self._end_forgotten, Key(kind, name), forgetting)
                case (str(peer), str(problem)):
                    self.requests.heard.add(peer, problem)
                case news if news == DUPLICATE_ENDED and self._staleness is not None:
                    self.doubt()
                    self._sweeper.check_all()

    async def _end_forgotten(self, key: Key, forgetting: Call) -> None:
        await self.end_if_stale(key)
        forgetting.reply(None)
