"""OtherClusters: how a cluster, and a program that uses its store without being connected to it, learn of each other.

A node with peers is a *member*. It reads from memory, and rings alarms without a claim, so it must know whether a
*stranger* runs the same kind of workers. A node without peers always expects that, and two such nodes write nothing.

Each kind has a row in the store, which every node reads at its start and at each scan. A *mark* is a node's entry:

    a node becomes a member ───────────> it writes a mark, and expects a stranger until the answers are due
    it reads the mark of a stranger ───> it answers with a new mark; a member then behaves as a node without peers
    a stranger does not answer ────────> it has ended, and its mark is removed
    a node finds members at its start ─> it waits until they connect or answer; without a topology it is then refused

Only a mark that changes shows that its node is alive, so no clocks are compared. The row is {token: (name, number)}. A
token names its OS process, so that on the same host nobody waits for a node that was killed.
Nodes of 0.10.0 use the same row, and answer marks, but their tokens never say that they are members.
"""

import asyncio
import logging
import math
import os
from contextlib import suppress
from dataclasses import dataclass
from secrets import token_hex
from typing import cast

from zmqcluster.core import current_scheduler, decode, encode
from zmqcluster.durable.alarms import claim_running_attempts
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.errors import ConfigError
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.store import Change, Key
from zmqcluster.support.system.processes import has_ended, pid_space

log = logging.getLogger("zmqcluster.cluster")

type Row = dict[str, tuple[str, int]]

KIND = "zc.clusters"  # of the rows, whose names are kinds of workers
MEMBER = " member"  # the end of a member's token
ANSWER_S = 7.0  # within which a node answers a mark: the interval of its scans, and a margin
LOGGED_AFTER_S = 15.0  # a stranger that still answers then is not about to connect. Answers end after twice as long
RENEW_S = 180.0  # between the later marks of a node that has strangers
SILENT_S_MAX = 600.0  # after which a stranger that has answered counts as killed
STORE_S_MAX = 3.0  # for which a node that starts or stops waits for its store
POLL_S = 0.1  # while a node waits for answers, or to repeat a write
MEMBERS_MAX = 16  # of one cluster that have a mark, so that the row of a large cluster stays small
MARKS_MAX = 64  # in a row; the oldest are dropped
WRITES_MAX = 5  # per look: a write is refused if another node was quicker
SHARED = (
    "%s has workers of the kind %r in %r too, and is not connected to %s: it belongs to another cluster, or is cut "
    "off. Each reply now waits for the store, and the instances of a worker restart each other. Give each cluster its "
    "own store, or let the nodes form one cluster"
)
REFUSED = (
    "a cluster already runs the Workers of {kind!r} in {store!r}, on {names}. This node has no topology, so it cannot "
    "join that cluster, and has started no worker. To call the workers, write `async with zc.client(workers):` instead "
    "of starting them. To add a node to the cluster, give it a name and the cluster's topologies"
)


@dataclass(slots=True)
class Stranger:
    name: str
    found_s: float
    until_s: float  # when it counts as ended, unless its mark changes
    is_member: bool = False
    is_alive: bool = False
    is_logged: bool = False


class OtherClusters:
    """The view of one node, while it runs the ``Workers`` of one kind."""

    def __init__(self, kind: str) -> None:
        self._key = Key(KIND, kind)
        self._node, self._scheduler, self._writer = node(), current_scheduler(), current_writer()
        self._name = str(self._node.name or "a node without a name")
        self._token = f"{token_hex(8)}/{os.getpid()}/{pid_space()}"
        self._number = 0  # of this node's latest mark
        self._marked_s = -math.inf
        self._writes_count = 0
        self._has_mark = False  # whether the row may have one of this node
        self._has_left = False
        self._is_member = False
        self._answers_due_s = -math.inf  # to its first mark as a member
        self._numbers: dict[str, int] | None = None  # of the marks at the last look, by token
        self._strangers: dict[str, Stranger] = {}  # by token
        self._peers = set(self._node.nodes_without_clients())
        self._gone: set[str] = set()  # former peers whose marks are still to be removed
        self._looking = asyncio.Lock()
        self._timer: asyncio.TimerHandle | None = None

    # --- the start and the end

    async def enter(self) -> None:
        """Before any worker starts, wait until the members of other clusters know of this node, or count as ended.

        Raises:
            ConfigError: this node cannot join the cluster that runs the workers.
        """
        self._expect_strangers(True)
        await self._try_to_look(STORE_S_MAX)
        until_s = self._writer.now_s() + ANSWER_S
        while self._waits_for_members() and self._writer.now_s() <= until_s:
            await asyncio.sleep(POLL_S)
            await self._try_to_look(STORE_S_MAX)
        if names := self._refusing_members():
            await self.leave()
            raise ConfigError(REFUSED.format(kind=self._key.name, store=self._writer.store, names=", ".join(names)))

    def _waits_for_members(self) -> bool:
        if self._refusing_members():
            return self._node.links is not None  # they may be about to connect to a node that has a name
        silent = {each.name for each in self._strangers.values() if each.is_member and not each.is_alive}
        is_restarted = self._name in silent  # so the others are its own cluster, as are those that a topology lists
        return not is_restarted and bool(silent - self._node.unreached_nodes())

    def _refusing_members(self) -> list[str]:
        """Return the members of a live cluster that this node has no means to join."""
        if self._is_member or any(getattr(each, "connects", True) for each in self._node.topologies):
            return []
        names = sorted(each.name for each in self._strangers.values() if each.is_member and each.is_alive)
        return names if len(names) > 1 else []

    def _expect_strangers(self, is_expected: bool) -> None:
        if is_expected and not self._writer.claims_timers:  # these claims are committed before the next mark
            claim_running_attempts(self._writer.awake())
        self._writer.expect_strangers(self._key.name, is_expected)

    async def leave(self) -> None:
        """Remove this node's mark, so that nobody waits for its answer."""
        self.close()
        if self._has_mark:
            await self._try_to_look(STORE_S_MAX)

    def close(self) -> None:
        self._has_left = True
        self._expect_strangers(False)
        self._look_at(math.inf)

    def on_node(self) -> None:
        """A node has come or gone."""
        before, self._peers = self._peers, set(self._node.nodes_without_clients())
        self._gone |= before - self._peers
        if self._gone or self._strangers or self._is_member != bool(self._peers):
            self._look_at(self._writer.now_s())

    # --- reading and writing the row

    async def look(self, *, is_periodic: bool = False) -> None:
        """Read the marks of the others, and answer."""
        # In a test, only the periodic read is a request like any other, with the latency and faults of a seed.
        unobserved = getattr(self._writer.store, "unobserved", None)
        async with self._looking:
            for attempt in range(WRITES_MAX):
                if unobserved is None or (is_periodic and not attempt):
                    saved = await self._writer.read(self._key)
                else:
                    saved = unobserved.load(self._key)
                row = {} if saved.state is None else cast("Row", decode(saved.state))
                wanted, gone = self._on_row(row), self._gone.copy()
                if wanted == row:
                    break
                self._writes_count += 1  # a store accepts any change of the writer that wrote last
                change = Change(self._key, f"{self._token} {self._writes_count}", saved.revision, 1, encode(wanted))
                if await self._writer.submit(change) if unobserved is None else unobserved.save(change):
                    break
            else:
                self._look_at(self._writer.now_s() + POLL_S)
                return
            self._gone -= gone

    async def _try_to_look(self, limit_s: float | None = None) -> None:
        with suppress(Exception):  # the state writer logs what is wrong with the store, and the next scan looks again
            async with asyncio.timeout(limit_s):
                await self.look()

    def _look_at(self, time_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        if time_s < math.inf and not self._has_left:
            self._timer = self._scheduler.loop.call_at(time_s, self._on_timer, context=self._scheduler.context)

    def _on_timer(self) -> None:
        if not self._has_left:
            self._scheduler.spawn(self._try_to_look())

    # --- the rules

    def _on_row(self, row: Row) -> Row:
        """Take note of the marks of the others, and return what the row should be."""
        others = {token: mark for token, mark in row.items() if not token.startswith(self._token)}
        if self._has_left:
            return others
        now_s = self._writer.now_s()
        peers = set(self._node.nodes_without_clients())
        if peers and not self._is_member:
            self._answers_due_s = now_s + ANSWER_S
        self._is_member = bool(peers)
        gone = self._gone - peers
        others = self._note_strangers({token: mark for token, mark in others.items() if mark[0] not in gone}, now_s)
        self._plan(now_s)
        token = self._token + MEMBER if self._is_member else self._token
        has_room = token in row or sum(name in peers for name, _ in others.values()) < MEMBERS_MAX
        if not (has_room and (self._is_member or self._strangers)):
            return others
        if token not in row:
            self._mark(now_s)
        self._has_mark = True
        return dict(list(others.items())[1 - MARKS_MAX :]) | {token: (self._name, self._number)}

    def _note_strangers(self, others: Row, now_s: float) -> Row:
        """Update the strangers, and return the marks without those of the strangers that have ended."""
        before, self._strangers = self._strangers, {}
        numbers, self._numbers = self._numbers, {token: number for token, (_, number) in others.items()}
        kept = dict(others)
        for token, (name, number) in others.items():
            is_member = token.endswith(MEMBER)
            if self._writer.is_of_cluster(name) or not (is_member or self._is_member):
                continue
            run = token.removesuffix(MEMBER)
            stranger = before.get(run) or Stranger(name, now_s, now_s + ANSWER_S)
            stranger.is_member = is_member
            if run not in before:
                self._mark(now_s)
            if numbers is not None and numbers.get(token) != number:
                self._on_answer(stranger, now_s)
            if now_s < stranger.until_s and not _is_of_ended_process(run):
                self._strangers[run] = stranger
            else:
                del kept[token]
        return kept

    def _on_answer(self, stranger: Stranger, now_s: float) -> None:
        stranger.is_alive = True
        stranger.until_s = now_s + SILENT_S_MAX
        known_s = now_s - stranger.found_s
        if known_s < 2 * LOGGED_AFTER_S:
            self._mark(now_s)
        if known_s >= LOGGED_AFTER_S and not stranger.is_logged:
            stranger.is_logged = True
            log.warning(SHARED, stranger.name, self._key.name, self._writer.store, self._name)

    def _mark(self, now_s: float) -> None:
        self._number += 1
        self._marked_s = now_s

    def _plan(self, now_s: float) -> None:
        """Tell the node whether to expect strangers, and plan the look at which that may change."""
        times_s = [each.until_s for each in self._strangers.values()]
        if self._strangers:
            if now_s >= self._marked_s + RENEW_S:
                self._mark(now_s)
            times_s.append(self._marked_s + RENEW_S)
        if now_s < self._answers_due_s:
            times_s.append(self._answers_due_s)
        self._expect_strangers(bool(times_s) or not self._is_member)
        self._look_at(min(times_s, default=math.inf) + POLL_S)


def _is_of_ended_process(token: str) -> bool:
    _, _, process = token.partition("/")
    pid, _, space = process.partition("/")
    return space == pid_space() and has_ended(int(pid))
