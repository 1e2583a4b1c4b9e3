"""Publisher: pushes what the workers of one kind commit to their Logs on this node to the nodes that follow them.

A *follower* is the process that serves the readers of that kind on one node. An *address* names one Log of one worker,
and a *cursor* is a reader's position in it. The two processes exchange these messages:

    follower                                              publisher
                <── ("started", node) ──────────────────  to each node, when it starts
    ("follow", pid, added, removed, is_all) ────────────> to each node, because a worker may start on any
                <── ("following", node, added) ─────────  what it commits from now on is pushed
                <── ("items", [(address, instance, life, first, values), ...])
    a call with [(address, cursor), ...] ───────────────> from a node without a store; the reply has the first pages

A push never waits. If it is large, or the connection is busy, it has only the new end, and the readers ask the store.
"""

from contextlib import suppress
from typing import Any

from zmqcluster.core import Call, Down, NoReply, at_end, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.durable.commit.pending_rows import ROW_BYTES, WriteSet
from zmqcluster.durable.rows.log import Log
from zmqcluster.durable.rows.stored_format import heads_of
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.workers.follow.log_pages import Address, Cursor, life_of, read_pages
from zmqcluster.errors import MailboxOverloaded, NotRegistered
from zmqcluster.ids import Pid
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.current_node import is_connected, node
from zmqcluster.runtime.process import monitor, send, spawn
from zmqcluster.stores.store import Key
from zmqcluster.support.constants import BUSY_BYTES

PUBLISHER, FOLLOWER = "zmqcluster.publisher:", "zmqcluster.follower:"  # and the kind: the names of the processes
PUSH_BYTES_MAX = 1024 * 1024  # to one node in one turn of the event loop
REPLY_BYTES_MAX = 4 * 1024 * 1024  # plus one page
READ_S_MAX = 5.0  # until a node without a store asks another host

Push = tuple[Address, Pid, int, int, list[bytes]]


def names_of_logs(server: type[Any]) -> list[str]:
    return [name for name, attribute in server._durable.collections.items() if attribute.cls is Log]


def tell(name: str, peer: str, message: object) -> bool:
    """Send to a named process, if its node is connected; return whether it was sent."""
    scheduler = current_scheduler()
    if peer != scheduler.node:
        return is_connected(peer) and scheduler.offer_internal((name, peer), message)
    with suppress(MailboxOverloaded, NotRegistered):
        send(name, message)
        return True
    return False


def bytes_of(values: list[bytes]) -> int:
    """Return about how much memory these items take."""
    return sum(map(len, values)) + ROW_BYTES * len(values)


class LogPublisher(GenServer):
    """A child of the ``Workers`` of a class that has a Log."""

    def init(self, kind: str) -> None:
        self._kind = kind
        self._scheduler = current_scheduler()
        self._writer = current_writer()
        self._followers: dict[str, dict[str, list[Pid]]] = {}  # by key and Log
        self._addresses: dict[Pid, dict[Address, None]] = {}  # by follower
        self._pushes: dict[Pid, list[Push]] = {}  # of this turn
        self._reading: set[object] = set()  # the nodes for which a read is running
        at_end(current_pid(), LogPublisher, self._on_exit)
        for peer in node().nodes("this", "connected"):
            tell(FOLLOWER + kind, peer, ("started", self._scheduler.node))

    def handle_info(self, message: Any) -> None:
        match message:
            case ("follow", Pid() as follower, added, removed, is_all):
                if follower not in self._addresses:
                    self._addresses[follower] = {}
                    monitor(follower)
                self._remove(follower, list(self._addresses[follower]) if is_all else removed)
                self._add(follower, added)
                if added:
                    tell(FOLLOWER + self._kind, follower.node, ("following", self._scheduler.node, added))
            case Down(object=follower):
                self._remove(follower, list(self._addresses[follower]))
                del self._addresses[follower]
            case _:
                super().handle_info(message)

    def handle_call(self, request: list[tuple[Address, tuple[Any, ...]]], caller: Call) -> Any:
        """Read for a node without a store. During an outage it has one read that waits, however often it retries."""
        peer = caller.client
        if peer in self._reading:
            return []
        self._reading.add(peer)
        spawn(self._read, [(address, Cursor(*cursor)) for address, cursor in request], caller, peer)
        return NoReply()

    async def _read(self, wanted: list[tuple[Address, Cursor]], caller: Call, peer: object) -> None:
        try:
            pages = await read_pages(self._kind, wanted)
        finally:
            self._reading.remove(peer)
        reply = []
        left_bytes = REPLY_BYTES_MAX
        for page in pages:
            reply.append((tuple(page.cursor), *page[1:]))
            left_bytes = left_bytes - bytes_of(page.values)
            if left_bytes < 0:
                break
        caller.reply(reply)

    # --- who follows what

    def _add(self, follower: Pid, addresses: list[Address]) -> None:
        known = self._addresses[follower]
        for name, attribute in addresses:
            if (name, attribute) not in known:
                known[name, attribute] = None
                self._followers.setdefault(name, {}).setdefault(attribute, []).append(follower)
                self._writer.follow(Key(self._kind, name), self._on_commit)

    def _remove(self, follower: Pid, addresses: list[Address]) -> None:
        known = self._addresses[follower]
        for name, attribute in addresses:
            if (name, attribute) in known:
                del known[name, attribute]
                logs = self._followers[name]
                logs[attribute].remove(follower)
                if not logs[attribute]:
                    del logs[attribute]
                if not logs:
                    del self._followers[name]
                    self._writer.unfollow(Key(self._kind, name))

    def _on_exit(self, _: Pid) -> None:
        for follower, addresses in self._addresses.items():
            self._remove(follower, list(addresses))

    # --- pushes

    def _on_commit(self, state: SavedState, writes: WriteSet) -> None:
        """Called by the state writer: the pushes of all workers leave after its turn."""
        name = state.store_key.name
        heads = heads_of(state.extra_fields)
        for attribute, followers in self._followers[name].items():
            collection = heads[attribute].collection if attribute in heads else None
            rows = [(key, value) for (of, key), value in writes.written.items() if of == collection and value]
            if collection is None or not rows:
                continue
            life = life_of(state.pending_rows().life, collection)
            first = int.from_bytes(rows[0][0])
            push = ((name, attribute), state.pid, life, first, [value for _, value in rows])
            if not self._pushes:
                self._scheduler.loop.call_soon(self._send_pushes, context=self._scheduler.context)
            for follower in followers:
                self._pushes.setdefault(follower, []).append(push)

    def _send_pushes(self) -> None:
        pushes = self._pushes
        self._pushes = {}
        for follower, whole in () if self._scheduler.has_left else pushes.items():
            connection = self._scheduler.connection_to(follower.node)
            left_bytes = 0 if connection is not None and connection.direct_bytes > BUSY_BYTES // 2 else PUSH_BYTES_MAX
            sent: list[Push] = []
            for address, instance, life, first, values in whole:
                size_bytes = bytes_of(values)
                if size_bytes <= left_bytes:
                    left_bytes -= size_bytes
                    sent.append((address, instance, life, first, values))
                else:
                    sent.append((address, instance, life, first + len(values), []))
            tell(FOLLOWER + self._kind, follower.node, ("items", sent))
