"""Follower: serves the readers of the Logs of one kind on a node, from pushed items and from the store.

A *publisher*, on each node that runs the workers, *pushes* new items after their commit. A *feed* is what the readers
of one log share on this node. A *cursor* is the position of a reader, and an *address* names a log.

``Follower`` asks the publishers for their pushes, and has its feeds check the store regularly, because a push may be
lost. ``ReadQueue`` makes those reads in batches. ``DeclaredLogs`` notices a Log that no host declares.

No reader has to say that it has ended: a feed is dropped when nobody has read it between two checks, and the follower
exits with its last feed.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import count
from typing import NamedTuple

from zmqcluster.core import LocalMessage, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.durable.rows.collection import PAGE_ROWS
from zmqcluster.durable.state.peer_requests import answers_of_all, ask_hosts
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.workers.follow.log_pages import REFUSED, Address, Cursor, LogPage, read_pages
from zmqcluster.durable.workers.follow.publisher import (
    FOLLOWER,
    PUBLISHER,
    READ_S_MAX,
    Push,
    bytes_of,
    names_of_logs,
    tell,
)
from zmqcluster.durable.workers.waker import WAKERS
from zmqcluster.errors import ClusterError, NoMember
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import exit, receive, register, send_after, spawn_link, unlink
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.support.node_local import NodeKey, ScopedKeys

log = logging.getLogger("zmqcluster.cluster")

FOLLOWERS: ScopedKeys[Follower] = ScopedKeys("workers.follower:")  # by kind
VERSIONS: NodeKey[count[int]] = NodeKey("workers.follower_versions")
CHECK_S = 5.0
LATE_COMMIT_S = 0.5  # a commit of a lost node may still be on its way to the store
PUSHED_BYTES_MAX = 16 * 1024 * 1024  # kept for readers who are a little behind
STOPPED = "stopped"  # the problem of a page when the node stops


class CheckDue(LocalMessage):
    """It is time for the periodic check of the store."""


class DoubtDue(LocalMessage):
    """It is time for the second check after a NodeDown."""


def follower_of(kind: str) -> Follower:
    """Return this node's follower of a kind, and start it if needed.

    Raises:
        ConfigError: the node has neither a store nor a network. NoMember: the node has stopped.
    """
    scheduler = current_scheduler()
    follower = scheduler.node_local.get(FOLLOWERS[kind])
    if follower is None:
        if scheduler.has_left:
            raise NoMember("this node has stopped")
        if node().links is None:
            current_writer()
        follower = scheduler.node_local[FOLLOWERS[kind]] = Follower(kind)
    return follower


class Follower:
    """The process that owns the feeds of one kind on this node. ``feeds`` are by address."""

    def __init__(self, kind: str) -> None:
        self.feeds: dict[Address, Feed] = {}
        self._kind = kind
        self._scheduler = scheduler = current_scheduler()
        self._versions = scheduler.node_local.setdefault(VERSIONS, count())
        self._reads = ReadQueue(kind)
        self._declared = DeclaredLogs(kind, self.feeds)
        self._added: list[Address] = []  # not announced yet
        self._informed: dict[str, None] = {}  # the nodes that were told of all other feeds
        self._pushed_bytes = 0
        self._pid: Pid = scheduler.context.copy().run(scheduler.spawn, self._run())  # without the reader's deadline

    def feed(self, address: Address) -> Feed:
        feed = self.feeds.get(address)
        if feed is None:
            feed = self.feeds[address] = Feed(address, self._reads, self._versions)
            if not self._added:
                self._scheduler.loop.call_soon(self._announce, [], context=self._scheduler.context)
            self._added.append(address)
        return feed

    async def _run(self) -> None:
        register(FOLLOWER + self._kind)
        node().monitor_sessions(current_pid(), "all")
        children = spawn_link(self._reads.run), spawn_link(self._declared.run, CHECK_S)
        for child in children:
            register(f"zmqcluster.log_reads:{child!r}", child)  # so a test does not report it as its own leak
        self._check_later()
        try:
            while self.feeds:
                self._on_message(await receive())
        finally:
            self._scheduler.node_local.pop(FOLLOWERS[self._kind])
            for feed in self.feeds.values():
                feed.fail(STOPPED, "this node stops")
            self.feeds.clear()
        for child in children:
            unlink(child)
            exit(child, Shutdown("no readers"))

    def _on_message(self, message: object) -> None:
        match message:
            case ("items", list(pushes)):
                self._on_pushes(pushes)
            case ("following", str(host), list(addresses)):  # what it has committed before is in the store
                self._reads.on_host(host)
                for address in addresses:
                    feed = self.feeds.get(address)
                    if feed is not None:
                        feed.doubt()
            case ("started", str(peer)) | NodeUp(node=peer):
                self._declared.forget(peer)
                self._informed.pop(peer, None)
                self._announce([])
            case NodeDown(node=peer):
                self._declared.forget(peer)
                self._informed.pop(peer, None)
                if peer in self._reads.hosts:
                    del self._reads.hosts[peer]
                    self._doubt_all()
                    send_after(LATE_COMMIT_S, self._pid, DoubtDue())
            case DoubtDue():
                self._doubt_all()
            case CheckDue():
                self._check()
            case _:
                pass  # of a later release

    def _on_pushes(self, pushes: list[Push]) -> None:
        for address, instance, life, first, values in pushes:
            feed = self.feeds.get(address)
            if feed is not None:
                feed.on_push(instance, life, first, values)
                self._pushed_bytes += bytes_of(values)
        if self._pushed_bytes > PUSHED_BYTES_MAX:
            self._drop_pushed()

    def _drop_pushed(self) -> None:
        self._pushed_bytes = 0
        for feed in self.feeds.values():
            feed.drop_pushed()

    def _announce(self, removed: list[Address]) -> None:
        """Tell the publishers what has changed. One that has missed a message is told everything."""
        added = self._added
        self._added = []
        for peer in node().connected_nodes("this", "connected") if self.feeds and not self._scheduler.has_left else ():
            is_all = peer not in self._informed
            if is_all or added or removed:
                self._informed.pop(peer, None)
                message = ("follow", self._pid, list(self.feeds) if is_all else added, removed, is_all)
                if tell(PUBLISHER + self._kind, peer, message):
                    self._informed[peer] = None

    def _doubt_all(self) -> None:
        for feed in self.feeds.values():
            feed.doubt(is_routine=True)

    def _check(self) -> None:
        unused = [address for address, feed in self.feeds.items() if not feed.sweep()]
        for address in unused:
            del self.feeds[address]
        self._announce(unused)
        self._drop_pushed()
        self._doubt_all()
        self._check_later()

    def _check_later(self) -> None:
        """The followers of all kinds check at the same moments, and so share their requests."""
        delay_s = CHECK_S - self._scheduler.loop.time() % CHECK_S
        send_after(delay_s if delay_s > CHECK_S / 100 else delay_s + CHECK_S, self._pid, CheckDue())


UNCHECKED = -1  # the version of a cursor that must read the store next; so is every negative one


class Place(NamedTuple):
    """Readers at the same place get the same page."""

    cursor: Cursor
    version: int


class Waiter:
    """A reader's request for its next page. It outlasts a cancelled read, until the next ``sweep``."""

    __slots__ = ("end", "is_at_end", "is_done", "page", "version", "woken")

    def __init__(self) -> None:
        self.is_done = False
        self.is_at_end = False  # the store has answered, and had no further item
        self.end = 0  # the position of the next item, once ``is_at_end``
        self.page: LogPage | None = None  # None when it is done: the request was dropped
        self.version = UNCHECKED  # of the cursor after the page
        self.woken: asyncio.Future[None] | None = None

    def begin_wait(self) -> asyncio.Future[None]:
        """Return a future that ``finish`` completes. The reader calls ``end_wait`` when it no longer awaits it."""
        self.woken = asyncio.get_running_loop().create_future()
        return self.woken

    def end_wait(self) -> None:
        self.woken = None

    def finish(self, page: LogPage | None, version: int = UNCHECKED) -> None:
        self.is_done = True
        self.page = page
        self.version = version
        if self.woken is not None and not self.woken.done():
            self.woken.set_result(None)


class Feed:
    """What the readers of one log share on a node: the items that were pushed lately, and their reads of the store.

        in the store                    │ first                  │ end
        … 38  39  40  41  42  43  44  45│ 46  47  48  49  50  51 │
              ^ reads the store                ^ takes these       ^ waits

    A read gives a cursor the *version* that the feed had when the read was asked for. The version grows whenever the
    store may have items that were not pushed. A reader at the end waits only while its version is the present one, and
    takes pushed items only if it has read the store since their instance of the worker began to push: a restore may lie
    in between.

    ``versions`` counts for all feeds of the node, because a slow reader may outlast its feed.
    """

    __slots__ = (
        *("_address", "_first", "_is_used", "_reading", "_reads", "_source"),
        *("_trusted_from", "_values", "_version", "_versions", "_waiting"),
    )

    def __init__(self, address: Address, reads: ReadQueue, versions: Iterator[int]) -> None:
        self._address = address
        self._reads = reads
        self._versions = versions
        self._version = next(versions)
        self._trusted_from = self._version
        self._source: tuple[object, int | None] = (None, None)  # of the pushed items: an instance, and the life
        self._first = 0
        self._values: list[bytes] = []
        self._waiting: dict[Place, list[Waiter]] = {}
        self._reading: dict[Place, None] = {}
        self._is_used = True

    def ask(self, place: Place) -> Waiter:
        """Return the request for the page after ``place``, which may be done already."""
        self._is_used = True
        if place.version < 0:
            place = Place(place.cursor, -self._reads.round)  # it shares no read that has begun before this moment
        waiter = Waiter()
        self._serve(place, [waiter])
        return waiter

    def on_push(self, instance: object, life: int, first: int, values: list[bytes]) -> None:
        """Take items that are committed, from the position ``first`` on. Without values, ``first`` is the log's end."""
        if (instance, life) != self._source:
            self._source = (instance, life)
            self._first = first
            self._values = []
            self._version = next(self._versions)
            self._trusted_from = self._version
        elif first != self._first + len(self._values):
            self._first = first
            self._values = []
        self._values += values
        self._serve_all()

    def doubt(self, *, is_routine: bool = False) -> None:
        """A push may have been lost: have each reader read the store before it waits any longer."""
        self._version = next(self._versions)
        self._serve_all(is_routine=is_routine)

    def drop_pushed(self) -> None:
        self._first = self._first + len(self._values)
        self._values = []

    def sweep(self) -> bool:
        """Drop the requests for which nobody waits; return whether the feed has had a reader since the last sweep."""
        waiting = self._waiting
        self._waiting = {}
        for place, waiters in waiting.items():
            for waiter in waiters:
                if waiter.woken is None or waiter.woken.done():
                    waiter.finish(None)
                else:
                    self._waiting.setdefault(place, []).append(waiter)
        was_used = self._is_used
        self._is_used = False
        return was_used or bool(self._waiting)

    def fail(self, problem: str, detail: str) -> None:
        """End all requests."""
        waiting = self._waiting
        self._waiting = {}
        for place, waiters in waiting.items():
            _finish(waiters, LogPage(place.cursor, [], problem=problem, detail=detail), UNCHECKED)

    def _serve_all(self, *, is_routine: bool = False) -> None:
        waiting = self._waiting
        self._waiting = {}
        for place, waiters in waiting.items():
            self._serve(place, waiters, is_routine=is_routine)

    def _serve(self, place: Place, waiters: list[Waiter], *, is_routine: bool = False) -> None:
        """Answer the readers at a place from the pushed items, or let them wait, and read the store if it may have
        more.
        """
        cursor, version = place
        offset = -1 if cursor.next is None else cursor.next - self._first
        is_pushed_life = cursor.life is not None and cursor.life == self._source[1]
        if is_pushed_life and version >= self._trusted_from and 0 <= offset < len(self._values):
            _finish(waiters, LogPage(cursor, self._values[offset : offset + PAGE_ROWS]), version)
            return
        others = self._waiting.setdefault(place, waiters)
        if others is not waiters:
            others += waiters
        if (version != self._version or (is_pushed_life and offset < 0)) and place not in self._reading:
            self._reading[place] = None
            on_read = partial(self._on_read, place, self._version, self._first + len(self._values))
            if version < self._trusted_from:  # a store that has gone back in time may have reached that revision again
                cursor = cursor._replace(idle_revision=None)
            self._reads.ask(self._address, cursor, on_read, is_routine=is_routine)

    def _on_read(self, place: Place, version: int, pushed_end: int, page: LogPage) -> None:
        del self._reading[place]
        version = UNCHECKED if page.has_more else version
        waiters = self._waiting.pop(place, None)
        if waiters is None:
            return
        if page.values or page.problem or page.has_more:
            _finish(waiters, page, version)
            return
        if version >= self._trusted_from and (page.cursor.next or 0) < pushed_end:
            # The store has lost what was pushed before the read, as by a restore: nobody may take it or ask for it.
            self._source = (None, None)
            self._first = 0
            self._values = []
        for waiter in waiters:
            waiter.end = page.cursor.next or 0
            waiter.is_at_end = True
        self._serve(Place(page.cursor, version), waiters)


def _finish(waiters: list[Waiter], page: LogPage, version: int) -> None:
    for waiter in waiters:
        waiter.finish(page, version)


BATCH_MAX = 256  # of the urgent reads, and of the routine ones
RETRY_S = 0.25
NO_HOST = "readers of the Logs of %r wait: this node has no store, and no node that runs these Workers answers"


class PageRead(NamedTuple):
    address: Address
    cursor: Cursor
    on_page: Callable[[LogPage], None]


class ReadQueue:
    """A node's reads of the Logs of one kind, a batch at a time. A node without a store asks a host.

    ``run`` is its process.

    Attributes:
        round: the number of the batch that is collected now.
        hosts: the connected nodes that run the workers.
    """

    def __init__(self, kind: str) -> None:
        self.round = 1
        self.hosts: dict[str, None] = {}
        self._kind = kind
        self._urgent: deque[PageRead] = deque()
        self._routine: deque[PageRead] = deque()  # a reader who has something to read does not wait behind these
        self._has_work = asyncio.Event()
        self._has_new_host = asyncio.Event()
        self._host = ""  # that has answered last

    def ask(self, address: Address, cursor: Cursor, on_page: Callable[[LogPage], None], *, is_routine: bool) -> None:
        (self._routine if is_routine else self._urgent).append(PageRead(address, cursor, on_page))
        self._has_work.set()

    def on_host(self, name: str) -> None:
        if name not in self.hosts:
            self.hosts[name] = None
            self._has_new_host.set()

    async def run(self) -> None:
        while True:
            while not (self._urgent or self._routine):
                self._has_work.clear()
                await self._has_work.wait()
            self.round += 1
            queues = (self._urgent, self._routine)
            batch = [queue.popleft() for queue in queues for _ in range(min(len(queue), BATCH_MAX))]
            wanted = [(read.address, read.cursor) for read in batch]
            pages = await (self._ask_hosts(wanted) if node().store is None else read_pages(self._kind, wanted))
            self._urgent.extendleft(reversed(batch[len(pages) :]))
            for read, page in zip(batch, pages, strict=False):
                read.on_page(page)

    async def _ask_hosts(self, wanted: list[tuple[Address, Cursor]]) -> list[LogPage]:
        """Return the pages of the first cursors."""
        request = [(address, tuple(cursor)) for address, cursor in wanted]
        warned_from_s = asyncio.get_running_loop().time() + READ_S_MAX
        hosts = list(self.hosts)
        while True:
            self._has_new_host.clear()
            host, pages = await ask_hosts(PUBLISHER + self._kind, hosts, self._host, request, READ_S_MAX)
            if pages:
                self._host = host
                return [LogPage(Cursor(*cursor), *others) for cursor, *others in pages]
            if asyncio.get_running_loop().time() >= warned_from_s:
                warned_from_s = math.inf
                log.warning(NO_HOST, self._kind)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_new_host.wait(), RETRY_S)
            # A busy connection may have lost a host's answer.
            hosts = list(self.hosts) or node().connected_nodes("connected")


UNDECLARED_S_MAX = 60.0
UNDECLARED = (
    "no node of these workers declares the Log {!r}. {} runs other code than this process, with the Logs {}: "
    "deploy the nodes first, or follow one of these"
)


@remote(name="zmqcluster.workers:logs_of")
def logs_of(kind: str) -> list[str] | None:
    """Return the names of the Logs of a kind; None if this node does not run its workers."""
    waker = current_scheduler().node_local.get(WAKERS, {}).get(kind)
    return None if waker is None or waker.starter is None else names_of_logs(waker.starter.server)


class DeclaredLogs:
    """Tells the readers of a Log that no node of its workers declares, as after a rename: it would never get an item.

    A rolling deploy may update a reader first, so it gets a warning first, and an error only after
    ``UNDECLARED_S_MAX``. Nobody is told while no node runs the workers, or while a node does not answer.

    ``run`` is its process. ``feeds`` are those of its follower.
    """

    def __init__(self, kind: str, feeds: dict[Address, Feed]) -> None:
        self._kind = kind
        self._feeds = feeds
        self._logs_by_host: dict[str, list[str]] = {}
        self._missing_since_s: dict[str, float] = {}  # by Log

    def forget(self, host: str) -> None:
        self._logs_by_host.pop(host, None)

    async def run(self, interval_s: float) -> None:
        while True:
            await asyncio.sleep(interval_s)
            if self._missing():
                self._logs_by_host = await self._ask_nodes()
            self._tell_readers(self._missing() if self._logs_by_host else [])

    def _missing(self) -> list[str]:
        followed = {attribute for _, attribute in self._feeds}
        return sorted(followed.difference(logs_of(self._kind) or (), *self._logs_by_host.values()))

    async def _ask_nodes(self) -> dict[str, list[str]]:
        """Return the Logs of all hosts, or nothing if those of one are unknown."""
        found = {current_scheduler().node: logs_of(self._kind)}
        try:
            found |= await answers_of_all(logs_of, self._kind, timeout_s=READ_S_MAX)
        except ClusterError:
            return {}
        connected = node().connected_nodes("this", "connected")
        return {host: logs for host, logs in found.items() if logs is not None and host in connected}

    def _tell_readers(self, missing: list[str]) -> None:
        now_s = asyncio.get_running_loop().time()
        before = self._missing_since_s
        self._missing_since_s = {attribute: before.get(attribute, now_s) for attribute in missing}
        for attribute in missing:
            problem = UNDECLARED.format(attribute, *min(self._logs_by_host.items()))
            if attribute not in before:
                log.warning("readers of %r wait: %s", self._kind, problem)
            elif now_s - before[attribute] >= UNDECLARED_S_MAX:
                for (_, followed), feed in self._feeds.items():
                    if followed == attribute:
                        feed.fail(REFUSED, problem)
