"""Directory of one kind of workers on one node: the layout that is in force, and the shards that run here.

A *shard* is a group of workers that are placed together. A *layout* finds and starts workers for one number of shards;
0 stands for no shards. A *switch* changes that number in a running cluster, and ``SwitchingLayout`` is in force until
it is over. The numbers that were in force before it are the *former* ones.

A worker in a shard has no registered name. Messages go to its *address*, a name made of its kind and its key, and
``Addresses`` resolves that for the compiled core. A *host* is a node that runs the workers. A *client* runs none, and
uses the layout that a host has named.
"""

from collections.abc import Callable
from typing import Any, cast

from zmqcluster.cluster.replica_keys import REGISTRIES
from zmqcluster.cluster.supervisor.protocol.placement import SHARD_PREFIX
from zmqcluster.core import WorkerLookup, current_scheduler
from zmqcluster.durable.workers.send_queue import current_send_queue
from zmqcluster.durable.workers.shards import LocalShards, ShardedLayout, WorkerStart, address_prefix
from zmqcluster.durable.workers.starter import DIRECTORIES, Layout, Place, WorkerStarter
from zmqcluster.errors import UsageError
from zmqcluster.exits import Kill
from zmqcluster.ids import Pid

FOLLOW_S = 5.0  # how long a client looks for keys in former layouts, unless a host names them again


def directory_of(kind: str) -> Directory:
    """Return the directory of the running node. Raises UsageError if these ``Workers`` do not run here."""
    scheduler = current_scheduler()
    directory = scheduler.node_local.get(DIRECTORIES[kind])
    if directory is None:
        raise UsageError(f"the Workers of {kind!r} do not run on {scheduler.node}")
    return cast(Directory, directory)


class Directory(WorkerLookup):
    """The layouts of one kind on one node. It exists as long as the ``Workers`` run there.

    Attributes:
        shards: the number with which this node was started; 0 for none.
        in_use: the number that is in force, and during a switch the former ones.
        layout: may be replaced at any time, so read it at each use.
    """

    def __init__(self, starter: WorkerStarter, shards: int) -> None:
        queue = current_send_queue()
        super().__init__(REGISTRIES[starter.kind], queue.routes, queue.numbers)
        self.starter = starter
        self.shards = shards
        self._on_new_keys: Callable[[], object] = lambda: None
        self._scheduler = current_scheduler()
        self._sharded: dict[int, ShardedLayout] = {}  # by the number of shards
        self.in_use: tuple[int, tuple[int, ...]] = shards, ()
        self.layout: Layout = self.layout_for(shards)
        self._scheduler.node_local[DIRECTORIES[starter.kind]] = self

    def subscribe_to_new_keys(self, callback: Callable[[], object]) -> None:
        """Call back when workers that ran elsewhere are to start here: in a new shard, or in another layout."""
        self._on_new_keys = callback

    def close(self) -> None:
        node_local = self._scheduler.node_local
        key = DIRECTORIES[self.starter.kind]
        if node_local.get(key) is self:
            node_local.pop(key)
            self.stop_finishing(Kill())  # if the supervisor was killed

    def use(
        self, shards: int, former: tuple[int, ...] = (), holder_of: Callable[[str], int | None] = lambda _: None
    ) -> None:
        """Put the layout with this number of shards in force. For the other arguments see ``SwitchingLayout``."""
        if self.in_use != (shards, former):
            shards_before = self.in_use[0]
            self.in_use = (shards, former)
            layouts = [self.layout_for(each) for each in (*former, shards)]
            self.layout = SwitchingLayout(self.starter.named, layouts, holder_of) if former else layouts[-1]
            has_begun = former and shards != shards_before
            has_ended = not former and shards == shards_before
            if has_begun or has_ended:  # else a joining node learns the layout, and may not have met the hosts yet
                self._on_new_keys()

    def follow(self, in_use: tuple[int, tuple[int, ...]], key: str) -> int:
        """Use on a client what a host uses. Return the number of shards of the layout in which ``key`` is now found."""
        before = self.layout
        self.use(*in_use)
        layout = self.layout
        scheduler = self._scheduler
        if not isinstance(layout, SwitchingLayout):
            return layout.shards
        if layout is not before:
            scheduler.loop.call_later(FOLLOW_S, self._forget_former, layout, context=scheduler.context)
        return layout.layout_of(key).shards

    def _forget_former(self, layout: Layout) -> None:
        if self.layout is layout:
            self.use(self.in_use[0])

    def layout_for(self, shards: int) -> Layout:
        return self.sharded(shards) if shards else self.starter.named

    def sharded(self, shards: int) -> ShardedLayout:
        """Return the layout with this number of shards, whether or not it is in force."""
        if shards not in self._sharded:
            addresses = self._scheduler.addresses or Addresses()
            self._scheduler.find_workers_in(addresses)
            addresses.add(self.starter.kind, self)
            self._sharded[shards] = ShardedLayout(self.starter, LocalShards(self.starter, shards, addresses.starts))
        return self._sharded[shards]

    @property
    def shards_count(self) -> int:
        """The shards that run on this node. Any thread may read it."""
        return sum(len(layout.local.pids) for layout in tuple(self._sharded.values()))

    @property
    def workers_count(self) -> int:
        """The workers in the shards of this node, and those that still drain after their shard has left."""
        return sum(layout.local.workers_count for layout in self._sharded.values())

    @property
    def has_leaving(self) -> bool:
        """Whether workers still drain after their shard has stopped."""
        return any(layout.local.leaving for layout in self._sharded.values())

    def stop_finishing(self, reason: object) -> None:
        """Stop the busy workers that have stayed on this node to finish their work after their shard has moved."""
        for layout in self._sharded.values():
            layout.local.stop_finishing(reason)

    # --- called by a shard, by ``Addresses``, and for a call

    def open_shard(self, number: int, count: int, shard: Pid) -> LocalShards:
        layout = self.sharded(count)
        layout.local.open(number, shard)
        self._on_new_keys()
        return layout.local

    def on_message(self, key: str) -> Pid | None:
        """Return the worker for a message to its address, and start it if its shard is here."""
        layout = self.layout
        if isinstance(layout, ShardedLayout):
            return layout.local.find_or_start(key)
        return layout.on_message(key) if isinstance(layout, SwitchingLayout) else None

    def refuses(self, key: str, timeout_s: float | None) -> int:
        """Return the number of starts ahead, if a call would start this worker too late in a shard here; else 0."""
        layout = self.layout
        return layout.local.refuses(key, timeout_s) if timeout_s and isinstance(layout, ShardedLayout) else 0

    def on_end(self, key: str, pid: Pid, reason: object) -> None:
        for layout in self._sharded.values():
            layout.local.on_end(key, pid, reason)


class Addresses:
    """The hook of the core for workers in shards, which have neither a registered name nor a link.

    It calls ``find`` for a peer's message to a name that no process has; after None, a call fails with NoProcessError.
    It calls ``on_end`` when a durable server has ended.

    Attributes:
        starts: the workers of all kinds whose ``init`` has not returned yet.
    """

    def __init__(self) -> None:
        self.starts: dict[Pid, WorkerStart] = {}
        self._by_prefix: dict[str, Directory] = {}
        self._by_kind: dict[str, Directory] = {}

    def add(self, kind: str, directory: Directory) -> None:
        self._by_prefix[address_prefix(kind)] = directory
        self._by_kind[kind] = directory

    def find(self, name: str) -> Pid | None:
        prefix, _, key = name.partition("/")
        directory = self._by_prefix.get(prefix)
        return None if directory is None or not key else directory.on_message(key)

    def refuses(self, name: str, timeout_s: float) -> int:
        """Return the number of starts ahead, if a call would start this worker too late; else 0."""
        prefix, _, key = name.partition("/")
        directory = self._by_prefix.get(prefix)
        return 0 if directory is None else directory.refuses(key, timeout_s)

    def running(self, name: str) -> Pid | None:
        """As ``find``, but start nothing."""
        prefix, _, key = name.partition("/")
        directory = self._by_prefix.get(prefix)
        return None if directory is None else directory.layout.find(key)

    def on_end(self, server: Any, pid: Pid, reason: object) -> Exception | None:
        """Return the error for the calls in the mailbox, if this is a worker that has failed to start."""
        start = self.starts.pop(pid, None)
        if start is not None:
            return start.on_end(pid, reason)
        state = getattr(server, "_saved", None)
        if state is not None and state.store_key.kind in self._by_kind:
            self._by_kind[state.store_key.kind].on_end(state.store_key.name, pid, reason)
        return None


class SwitchingLayout:
    """The ``Layout`` during a switch: a key stays with its own child or its former shard until that has ended.

    Senders follow the names in the registry, which may be behind. The node that would start a second instance decides
    by the records of the cluster supervisor instead, through ``holder_of``.

    Args:
        named: the layout without shards.
        layouts: the former ones, and last the new one.
        holder_of: returns the number of shards of the layout that may start a key; None if none may yet.
    """

    shards = -1
    tables = None  # so the core has no shortcut, and asks ``whereis`` for each message

    def __init__(self, named: Layout, layouts: list[Layout], holder_of: Callable[[str], int | None]) -> None:
        self._named = named
        self._new = layouts[-1]
        self._sharded = [layout for layout in layouts if isinstance(layout, ShardedLayout)]
        self._holder_of = holder_of

    def layout_of(self, key: str) -> Layout:
        """Return the layout in which a sender looks for this key."""
        if key.startswith(SHARD_PREFIX):
            return self._sharded[-1]  # which refuses it; the registry has a shard under this name
        if self._named.find(key) is not None:
            return self._named
        return next((layout for layout in self._sharded if layout.node_of(key) is not None), self._new)

    def whereis(self, key: str) -> Place | None:
        layout = self.layout_of(key)
        is_here = isinstance(layout, ShardedLayout) and layout.shard_of(key) in layout.local.pids
        return self.on_message(key) if is_here else layout.whereis(key)

    def on_message(self, key: str) -> Pid | None:
        """Return the worker in a shard of this node, and start it if that shard holds its key."""
        holder = self._holder_of(key)
        for layout in self._sharded:
            pid = layout.local.find_or_start(key) if layout.shards == holder else layout.local.find(key)
            if pid:
                return pid
        return None

    def find(self, key: str) -> Pid | None:
        return self.layout_of(key).find(key)

    def node_of(self, key: str) -> str | None:
        return self.layout_of(key).node_of(key)

    async def start(self, key: str, timeout_s: float, *, lazily: bool = False) -> Pid | None:
        layout = self.layout_of(key)
        pid = layout.find(key) if layout is self._named else None
        if pid is not None:
            return pid  # it may be no child, but a worker that still drains after its shard has ended
        return await layout.start(key, timeout_s)
