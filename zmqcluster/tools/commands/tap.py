"""``tap``: print the broadcasts of a PubSub, one on each line.

    $ python -m zmqcluster tap market 'ticks.*.eur'
    09:30:00.250  ticks.gold.eur  Tick(symbol="gold", price="2450.10")  from feed@127.0.0.1

    nodes ──> hidden node ──> backlog ──> lines ──> a thread that writes them
                              └─ full: the rest is counted, and shown as one line

Rule: the event loop never waits for the reader of the output. So a reader that stops costs the nodes no memory.
"""

import argparse
import asyncio
import os
import select
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress

from zmqcluster.cluster.pubsub.topics import KIND, topics_of
from zmqcluster.cluster.replica_keys import replica_name
from zmqcluster.core import Delivery, Gap, Sink, current_scheduler, split_enum_values
from zmqcluster.errors import ClusterError, DecodeError, UsageError
from zmqcluster.network.protocol.session.handshake import NodeDescription
from zmqcluster.runtime.broadcasts.protocol.notices import Filter
from zmqcluster.runtime.broadcasts.protocol.patterns import check_pattern
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.overload import report_overload
from zmqcluster.support.daemon_threads import DaemonThreads
from zmqcluster.tools.commands.chosen_cluster import (
    check_scope,
    nodes_of_this_host,
    required_nodes_of_this_host,
    security_to_watch,
)
from zmqcluster.tools.commands.command import Command, Options, add_security, print_remark, utf_8_text
from zmqcluster.tools.commands.tap_lines import TappedBroadcast, TappedGap, exact_line, json_line, text_line
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.hidden_node import connect_to, full_name_of, run_hidden_node, with_unconnected_programs

LAST_LINES_S = 2.0  # after Ctrl-C, for the broadcasts that still wait
CLOSED_PIPE_S = 0.25  # between two checks for a closed pipe, while there is nothing to write

BACKLOG_MAX = 100_000
BACKLOG_BYTES_MAX = 128 * 1024 * 1024
BATCH_MAX = 128  # the event loop waits while a batch becomes lines
BATCH_BYTES_MAX = 64 * 1024

POLL_S = 0.25
POLLS_PER_S_MAX = 16  # of all nodes together: each answer lists all of them
RETRY_S_MAX = 4.0  # a node with another cookie logs each attempt


# --- the command


class TapBacklog(Sink):
    """The broadcasts that ``tap`` has yet to print. It is a sink, so it takes their bytes without decoding.

    While it is full, further broadcasts are counted in one TappedGap.
    """

    def __init__(self, scope: str, pattern: str) -> None:
        super().__init__((Filter(pattern, is_pattern=True),))
        self.scope = scope
        self.has_items = asyncio.Event()
        self._pattern = pattern
        self._items: deque[TappedBroadcast | TappedGap] = deque()
        self._size_bytes = 0

    def put(self, delivery: Delivery) -> None:
        if len(self._items) >= BACKLOG_MAX or self._size_bytes >= BACKLOG_BYTES_MAX:
            self.report_gap(Gap(1, "slow"))
            report_overload(current_scheduler(), "subscriber_lagged", self.scope, 1)
            return
        item = TappedBroadcast(time.time(), delivery.topic, delivery.publisher, bytes(delivery.encoded_value))
        with suppress(DecodeError):  # the value is shown even if its headers are malformed
            item.enum_values, _ = split_enum_values(delivery.payload)
        self._items.append(item)
        self._size_bytes += len(item.payload)
        self.has_items.set()

    def report_gap(self, gap: Gap) -> None:
        if self._items and isinstance(self._items[-1], TappedGap):
            self._items[-1].count += gap.count
        else:
            self._items.append(TappedGap(time.time(), self._pattern, gap.count))
        self.has_items.set()

    def take_batch(self) -> list[TappedBroadcast | TappedGap]:
        """Remove and return the oldest items."""
        batch: list[TappedBroadcast | TappedGap] = []
        batch_bytes = 0
        while self._items and len(batch) < BATCH_MAX and batch_bytes < BATCH_BYTES_MAX:
            item = self._items.popleft()
            batch.append(item)
            if isinstance(item, TappedBroadcast):
                batch_bytes += len(item.payload)
        self._size_bytes -= batch_bytes
        if not self._items:
            self.has_items.clear()
        return batch


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("scope", type=utf_8_text, help="the scope of the Bus or PubSub")
    options.add_argument(
        "pattern", nargs="?", default=">", type=utf_8_text, help="in quotes, such as 'ticks.*.eur'; default: all topics"
    )
    options.add_argument("--node", help="a node of the cluster; default: those of this host")
    options.add_argument("--exact", action="store_true", help="record the bytes of each message for pub, with secrets")
    add_security(options)


def _perform(options: Options) -> None:
    name = replica_name(f"{KIND}:", options.scope, "a PubSub")
    backlog = TapBacklog(options.scope, check_pattern(options.pattern))
    peer = None if options.node is None else full_name_of(options.node)
    seeds = nodes_of_this_host if peer is None else lambda: [str(peer)]
    if peer is None:
        required_nodes_of_this_host()
    security = security_to_watch(options, peer)
    output = TapOutput(backlog, _form_of(options))
    try:
        run_hidden_node(_tap, name, backlog, output, seeds, peer=peer, purpose="tap", **security)
    except KeyboardInterrupt:
        output.finish()
        raise


def _form_of(options: Options) -> Callable[[TappedBroadcast | TappedGap], str]:
    if options.exact:
        return exact_line
    if sys.stdout.isatty():
        return text_line
    return json_line


async def _tap(name: str, backlog: TapBacklog, output: TapOutput, seeds: Callable[[], list[str]]) -> None:
    topics = topics_of(current_scheduler(), name)
    topics.set_bus(is_open=True)
    topics.add_sink(backlog)
    try:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(output.run())
            await check_scope(backlog.scope, await TappedNodes(seeds, tasks).start())
    except BaseExceptionGroup as errors:
        raise errors.exceptions[0] from None
    finally:
        topics.remove_sink(backlog)


class TapOutput:
    """Writes a backlog to stdout."""

    def __init__(self, backlog: TapBacklog, line_of: Callable[[TappedBroadcast | TappedGap], str]) -> None:
        self._backlog = backlog
        self._line_of = line_of
        self._thread = DaemonThreads(1, "zmqcluster-tap")

    async def run(self) -> None:
        """Raises BrokenPipeError when the reader has gone, also if no further line comes."""
        while True:
            try:
                async with asyncio.timeout(CLOSED_PIPE_S):
                    await self._backlog.has_items.wait()
            except TimeoutError:
                _check_reader()
                continue
            await asyncio.shield(asyncio.wrap_future(self._thread.submit(_write, self._next_lines())))

    def finish(self) -> None:
        """Write what still waits after the node's end, so that a recording ends with a whole line."""
        deadline_s = time.monotonic() + LAST_LINES_S
        while time.monotonic() < deadline_s:
            lines = self._next_lines()
            try:
                self._thread.submit(_write, lines).result(LAST_LINES_S)
            except TimeoutError:
                break
            if not lines:
                return
        print_remark("zmqcluster: the output was behind, and lacks the last broadcasts")

    def _next_lines(self) -> str:
        return "".join(f"{self._line_of(item)}\n" for item in self._backlog.take_batch())


def _write(text: str) -> None:
    """Write past ``sys.stdout``: a blocked thread would hold its lock, which Python needs at the exit."""
    rest = memoryview(text.encode(sys.stdout.encoding, "backslashreplace"))
    try:
        while rest:
            rest = rest[os.write(sys.stdout.fileno(), rest) :]
    except BrokenPipeError:
        raise
    except OSError as error:
        raise UsageError(f"the output cannot be written: {error.strerror}") from None


def _check_reader() -> None:
    output = select.poll()
    output.register(sys.stdout, select.POLLHUP)  # macOS reports it only if it is asked for
    if any(events & (select.POLLERR | select.POLLHUP) for _, events in output.poll(0)):
        raise BrokenPipeError


TAP = Command("print the broadcasts of a Bus or PubSub", _configure, _perform, is_endless=lambda _: True)


# --- the connections to every node and client
#
# Nobody tells a hidden node of the others, and nobody dials it. So each node has a task here that connects to it, asks
# for its peers, and starts the same task for these. Each change is a remark, because it decides what the tap can show.


class TappedNodes:
    """The nodes that ``seeds`` returns at any time, and all their peers. Their tasks run in ``tasks``."""

    def __init__(self, seeds: Callable[[], Iterable[str]], tasks: asyncio.TaskGroup) -> None:
        self._named_seeds = seeds
        self._tasks = tasks
        self._followed: set[str] = set()  # the nodes that have a task
        self._peers: dict[str, set[str]] = {}  # by connected node
        self._untried: set[str] = set()  # the nodes whose first connection attempt has not ended
        self._all_tried = asyncio.Event()

    async def start(self) -> list[str]:
        """Connect to the nodes that are running, and return those that were reached. Later ones are followed too."""
        self._follow(self._seeds())
        if self._untried:
            await self._all_tried.wait()
        self._tasks.create_task(self._follow_seeds())
        return sorted(self._peers)

    def _seeds(self) -> list[str]:
        return with_unconnected_programs(self._named_seeds())

    async def _follow_seeds(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            self._follow(self._seeds())

    def _follow(self, names: Iterable[str]) -> None:
        for name in sorted(set(names) - self._followed):
            self._followed.add(name)
            self._untried.add(name)
            self._tasks.create_task(self._stay_connected(name))

    async def _stay_connected(self, name: str) -> None:
        """Connect to a node again and again, until neither a connected node nor the seeds name it."""
        retry_s = POLL_S
        while (known_to := self._node_that_knows(name)) is not None or name in self._seeds():
            try:
                await connect_to(name, known_to=known_to)
            except ClusterError as error:
                if name in self._untried:
                    print_remark(f"zmqcluster: {error}")
                retry_s = min(2 * retry_s, RETRY_S_MAX)
            else:
                await self._watch(name)
                retry_s = POLL_S
            self._mark_tried(name)
            await asyncio.sleep(retry_s)
        self._mark_tried(name)
        self._followed.remove(name)

    def _node_that_knows(self, name: str) -> str | None:
        return next((each for each, peers in self._peers.items() if name in peers), None)

    async def _watch(self, name: str) -> None:
        """Follow the peers of a node for as long as it is connected."""
        if (session := _session_with(name)) is None:
            return
        self._peers[name] = set()
        await self._ask_for_peers(name)  # the node answers after it has read the request for its broadcasts
        print_remark(f"zmqcluster: showing the broadcasts of {name} from now on")
        self._mark_tried(name)
        while True:
            await asyncio.sleep(max(POLL_S, len(self._peers) / POLLS_PER_S_MAX))
            if _session_with(name) is not session:
                break
            await self._ask_for_peers(name)
        del self._peers[name]
        print_remark(f"zmqcluster: {name} is no longer connected")

    async def _ask_for_peers(self, name: str) -> None:
        with suppress(ClusterError):  # the node is blocked, gone, or has no inspector; others have the same peers
            overview = await inspect.at(name).overview()
            self._peers[name] = {peer.node for peer in overview.peers if peer.node_type == "visible"}
            self._follow(self._peers[name])

    def _mark_tried(self, name: str) -> None:
        self._untried.discard(name)
        if not self._untried:
            self._all_tried.set()


def _session_with(name: str) -> NodeDescription | None:
    """Return how a connected node has described itself, which is another object in each session."""
    links = node().links
    return None if links is None else links.up.get(name)
